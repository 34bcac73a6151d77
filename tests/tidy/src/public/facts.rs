//! What one definition or `impl` block promises to other crates.

use syn::punctuated::Punctuated;
use syn::{Attribute, Fields, ImplItem, Item, Signature, Token, TraitItem, Visibility};

/// Words that describe an item, each after `""` for the item itself or after `::member`.
pub(super) type Facts = Vec<(String, String)>;

/// Users can name all members of this struct, enum, variant or trait, so a new one breaks them.
pub(super) const EXHAUSTIVE: &str = "exhaustive";
pub(super) const FIELD: &str = "field";
pub(super) const VARIANT: &str = "variant";
/// A member of a trait that has no default.
pub(super) const REQUIRED: &str = "required";
pub(super) const TYPE_ALIAS: &str = "type";

pub(super) fn is_public(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

pub(super) fn has_attribute(attributes: &[Attribute], name: &str) -> bool {
    attributes.iter().any(|attribute| attribute.path().is_ident(name))
}

/// Whether one of the attributes is `#[name(word)]`.
fn has_word(attributes: &[Attribute], name: &str, word: &str) -> bool {
    attributes.iter().any(|attribute| {
        attribute.path().is_ident(name)
            && attribute
                .parse_args::<syn::Ident>()
                .is_ok_and(|found| found == word)
    })
}

pub(super) fn is_test(attributes: &[Attribute]) -> bool {
    has_word(attributes, "cfg", "test")
}

/// A member marked `#[doc(hidden)]` is `pub` only for the workspace's own crates.
fn is_public_member(visibility: &Visibility, attributes: &[Attribute]) -> bool {
    is_public(visibility) && !is_test(attributes) && !has_word(attributes, "doc", "hidden")
}

pub(super) fn of_item(item: &Item) -> Facts {
    let mut facts = Facts::new();
    match item {
        Item::Struct(item) => {
            add(&mut facts, "", "struct");
            add_derives(&mut facts, &item.attrs);
            let is_open = item
                .fields
                .iter()
                .all(|field| is_public_member(&field.vis, &field.attrs) || is_test(&field.attrs));
            if is_open && !has_attribute(&item.attrs, "non_exhaustive") {
                add(&mut facts, "", EXHAUSTIVE);
            }
            add_fields(&mut facts, "", &item.fields);
        }
        Item::Enum(item) => add_enum(&mut facts, item),
        Item::Trait(item) => add_trait(&mut facts, item),
        Item::Fn(item) => add(&mut facts, "", &function(&item.sig)),
        Item::Const(_) => add(&mut facts, "", "const"),
        Item::Static(_) => add(&mut facts, "", "static"),
        Item::Type(_) => add(&mut facts, "", TYPE_ALIAS),
        Item::Union(_) => add(&mut facts, "", "union"),
        Item::Macro(_) => add(&mut facts, "", "macro"),
        _ => {}
    }
    facts
}

pub(super) fn of_impl(block: &syn::ItemImpl) -> Facts {
    let mut facts = Facts::new();
    if let Some((path, _)) = &block.trait_ {
        add_trait_impl(&mut facts, path);
    }
    for member in &block.items {
        match member {
            ImplItem::Fn(item) if is_public_member(&item.vis, &item.attrs) => {
                add(&mut facts, &format!("::{}", item.sig.ident), &function(&item.sig));
            }
            ImplItem::Const(item) if is_public_member(&item.vis, &item.attrs) => {
                add(&mut facts, &format!("::{}", item.ident), "const");
            }
            _ => {}
        }
    }
    facts
}

fn add(facts: &mut Facts, member: &str, word: &str) {
    facts.push((member.to_owned(), word.to_owned()));
}

fn function(signature: &Signature) -> String {
    let prefix = if signature.asyncness.is_some() {
        "async-"
    } else {
        ""
    };
    format!("{prefix}fn({})", signature.inputs.len())
}

fn add_trait_impl(facts: &mut Facts, path: &syn::Path) {
    if let Some(name) = path.segments.last() {
        add(facts, "", &format!("+{}", name.ident));
        // `Error` requires `Display`, and its derive implements both.
        if name.ident == "Error" {
            add(facts, "", "+Display");
        }
    }
}

fn add_derives(facts: &mut Facts, attributes: &[Attribute]) {
    let lists = attributes
        .iter()
        .filter(|attribute| attribute.path().is_ident("derive"))
        .flat_map(|attribute| {
            attribute.parse_args_with(Punctuated::<syn::Path, Token![,]>::parse_terminated)
        });
    lists.flatten().for_each(|path| add_trait_impl(facts, &path));
}

/// `variant` is empty for a struct. The fields of a variant are public without `pub`.
fn add_fields(facts: &mut Facts, variant: &str, fields: &Fields) {
    for (index, field) in fields.iter().enumerate() {
        if !variant.is_empty() && !is_test(&field.attrs) || is_public_member(&field.vis, &field.attrs) {
            let name = field
                .ident
                .as_ref()
                .map_or(index.to_string(), ToString::to_string);
            add(facts, &format!("{variant}::{name}"), FIELD);
        }
    }
}

fn add_enum(facts: &mut Facts, item: &syn::ItemEnum) {
    add(facts, "", "enum");
    add_derives(facts, &item.attrs);
    if !has_attribute(&item.attrs, "non_exhaustive") {
        add(facts, "", EXHAUSTIVE);
    }
    for variant in item.variants.iter().filter(|variant| !is_test(&variant.attrs)) {
        let member = format!("::{}", variant.ident);
        add(facts, &member, VARIANT);
        if !has_attribute(&variant.attrs, "non_exhaustive") {
            add(facts, &member, EXHAUSTIVE);
        }
        add_fields(facts, &member, &variant.fields);
    }
}

fn add_trait(facts: &mut Facts, item: &syn::ItemTrait) {
    add(facts, "", "trait");
    add(facts, "", EXHAUSTIVE);
    for member in &item.items {
        let (name, word, has_default) = match member {
            TraitItem::Fn(item) if !is_test(&item.attrs) => {
                (&item.sig.ident, function(&item.sig), item.default.is_some())
            }
            TraitItem::Const(item) => (&item.ident, "const".to_owned(), item.default.is_some()),
            TraitItem::Type(item) => (&item.ident, TYPE_ALIAS.to_owned(), item.default.is_some()),
            _ => continue,
        };
        add(facts, &format!("::{name}"), &word);
        if !has_default {
            add(facts, &format!("::{name}"), REQUIRED);
        }
    }
}

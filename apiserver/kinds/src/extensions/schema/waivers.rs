//! Rules that are younger than CRDs. As upstream, a stored CRD that breaks one anywhere is exempt from it everywhere.

use keelson_machinery::field::{ErrorType, FieldError};

use super::list_types::{ATOMIC_ITEM, IN_MAP_KEYS, NULLABLE_ITEM};

/// A rule from which a stored CRD can be exempt.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(in crate::extensions) enum Waiver {
    KnownType,
    AtomicSetItems,
    IdentifiableItems,
    KnownReviewVersion,
    SelectableBesideSchema,
}

impl Waiver {
    pub(in crate::extensions) const ALL: &[Self] = &[
        Self::KnownType,
        Self::AtomicSetItems,
        Self::IdentifiableItems,
        Self::KnownReviewVersion,
        Self::SelectableBesideSchema,
    ];

    /// The rule that an error is about, if it is one of these.
    pub(in crate::extensions) fn of(error: &FieldError) -> Option<Self> {
        let says = |start| error.detail.starts_with(start);
        match error.kind {
            ErrorType::NotSupported if is_schema_type(&error.field) => Some(Self::KnownType),
            ErrorType::Invalid if error.field == "spec.conversion.conversionReviewVersions" => {
                Some(Self::KnownReviewVersion)
            }
            ErrorType::Invalid if error.field.ends_with(".selectableFields") => {
                Some(Self::SelectableBesideSchema)
            }
            _ if says(ATOMIC_ITEM) => Some(Self::AtomicSetItems),
            _ if says(IN_MAP_KEYS) || says(NULLABLE_ITEM) => Some(Self::IdentifiableItems),
            _ => None,
        }
    }
}

/// Whether a path names the `type` of a schema, and not a field of that name in a default value.
fn is_schema_type(path: &str) -> bool {
    path.contains("openAPIV3Schema") && path.ends_with(".type") && !path.contains(".default.")
}

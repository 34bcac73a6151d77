//! An operator revokes `admin.conf`. The product's plan decides what each later upload does to the binding.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::world::World;
use crate::render::rbac;
use crate::render::withdrawals::{self, Write};

/// Part of the store's data, so a restore goes back to the backup's state.
#[derive(Clone, Default)]
pub(super) struct Admins {
    binding: Option<Value>,
    never_restored: BTreeSet<String>,
    /// What the operator relies on.
    is_withdrawn: bool,
}

impl Admins {
    pub fn upload(&mut self) {
        let wanted = rbac::admins();
        match withdrawals::plan(&wanted, self.binding.as_ref(), &self.never_restored) {
            Write::Nothing => {}
            Write::Create(object) | Write::Patch(object) => self.binding = Some(object),
        }
        if withdrawals::is_switch(&wanted) {
            self.never_restored.insert(withdrawals::key(&wanted));
        }
    }
}

impl World {
    /// `how` is `delete` or `empty`.
    pub fn withdraw_admins(&mut self, how: &str) {
        if !self.script.is_predictable {
            return;
        }
        self.commit(self.store_id, |data| {
            let admins = &mut data.admins;
            admins.is_withdrawn = true;
            admins.binding.take_if(|_| how == "delete");
            if let Some(binding) = &mut admins.binding {
                binding["subjects"] = json!([]);
            }
        });
        self.script.push(format_args!("withdraw_admins {how}"));
    }

    pub fn check_withdrawals(&mut self) {
        let admins = &self.stores[&self.store_id].admins;
        let grants = |binding: &Value| binding["subjects"].get(0).is_some();
        if admins.is_withdrawn && admins.binding.as_ref().is_some_and(grants) {
            self.violate("the revoked admin.conf works again".to_owned());
        }
    }
}

//! A file's owner, mode and POSIX access control list, and the smallest change that admits one more user.

use std::collections::BTreeMap;

pub const READ: u16 = 4;
pub const WRITE: u16 = 2;
pub const EXECUTE: u16 = 1;

/// The tag and ID of an entry. The kernel requires ascending order.
type Key = (u16, u32);

const NO_ID: u32 = u32::MAX;
const OWNER: Key = (0x01, NO_ID);
const NAMED_USER: u16 = 0x02;
const GROUP: Key = (0x04, NO_ID);
const NAMED_GROUP: u16 = 0x08;
const MASK: Key = (0x10, NO_ID);
const OTHERS: Key = (0x20, NO_ID);
const VERSION: [u8; 4] = 2u32.to_le_bytes();

/// A user without capabilities.
pub struct Account {
    pub user: u32,
    pub groups: Vec<u32>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Permissions {
    pub owner: u32,
    group: u32,
    entries: BTreeMap<Key, u16>,
}

impl Permissions {
    /// `list` is the value of `system.posix_acl_access`, or empty.
    pub fn new(owner: u32, group: u32, mode: u32, list: &[u8]) -> Self {
        let bits = |shift: u32| (mode >> shift & 7) as u16;
        let mut entries = BTreeMap::from([(OWNER, bits(6)), (GROUP, bits(3)), (OTHERS, bits(0))]);
        let (listed, _) = list.strip_prefix(&VERSION).unwrap_or_default().as_chunks::<8>();
        for &[tag, _, bits, _, ref id @ ..] in listed {
            entries.insert((tag.into(), u32::from_le_bytes(*id)), bits.into());
        }
        Self {
            owner,
            group,
            entries,
        }
    }

    /// The value of `system.posix_acl_access`. Setting it also sets the mode.
    pub fn list(&self) -> Vec<u8> {
        let mut bytes = VERSION.to_vec();
        for ((tag, id), bits) in &self.entries {
            bytes.extend([&tag.to_le_bytes()[..], &bits.to_le_bytes(), &id.to_le_bytes()].concat());
        }
        bytes
    }

    /// The mode, if it expresses everything.
    pub fn plain_mode(&self) -> Option<u32> {
        let [owner, group, others] = [OWNER, GROUP, OTHERS].map(|key| u32::from(self.entries[&key]));
        (!self.entries.contains_key(&MASK)).then_some(owner << 6 | group << 3 | others)
    }

    pub fn allows(&self, account: &Account, bits: u16) -> bool {
        self.bits_of(account) & bits == bits
    }

    fn bits_of(&self, account: &Account) -> u16 {
        if account.user == self.owner {
            return self.entries[&OWNER];
        }
        let groups = account.groups.iter().map(|id| (NAMED_GROUP, *id));
        let groups = groups.chain(account.groups.contains(&self.group).then_some(GROUP));
        let by_group = groups.filter_map(|key| self.entries.get(&key)).max();
        let by_name = self.entries.get(&(NAMED_USER, account.user));
        by_name
            .or(by_group)
            .map_or(self.entries[&OTHERS], |bits| bits & self.mask())
    }

    fn mask(&self) -> u16 {
        self.entries.get(&MASK).copied().unwrap_or(READ | WRITE | EXECUTE)
    }

    /// Nobody else gains or loses anything.
    pub fn admit(&mut self, account: &Account, bits: u16) {
        let bits = bits | self.bits_of(account);
        if account.user == self.owner {
            self.entries.insert(OWNER, bits);
        } else {
            self.set_user(account.user, Some(bits));
        }
    }

    pub fn admit_everyone(&mut self, bits: u16) {
        self.entries.values_mut().for_each(|entry| *entry |= bits);
    }

    /// Removes the user's own entry.
    pub fn dismiss(&mut self, account: &Account) {
        if self.entries.contains_key(&(NAMED_USER, account.user)) {
            self.set_user(account.user, None);
        }
    }

    fn set_user(&mut self, user: u32, bits: Option<u16>) {
        let old_mask = self.mask();
        self.entries
            .retain(|key, _| ![MASK, (NAMED_USER, user)].contains(key));
        let mut mask = bits.unwrap_or(0);
        // chmod changes only the mask. A wider one must not revive what it took away.
        for (_, entry) in self.entries.range_mut((NAMED_USER, 0)..MASK) {
            *entry &= old_mask;
            mask |= *entry;
        }
        self.entries.extend(bits.map(|bits| ((NAMED_USER, user), bits)));
        if self.entries.keys().any(|(_, id)| *id != NO_ID) {
            self.entries.insert(MASK, mask);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(user: u32, group: u32) -> Account {
        Account {
            user,
            groups: vec![group],
        }
    }

    #[test]
    fn admits_only_the_user_and_can_be_undone_for_every_mode() {
        let service = account(7, 7);
        for mode in 0..=0o777 {
            let before = Permissions::new(1, 2, mode, &[]);
            let mut after = before.clone();
            after.admit(&service, READ);
            assert!(after.allows(&service, READ));
            for other in [account(1, 1), account(3, 2), account(4, 4)] {
                assert_eq!(after.bits_of(&other), before.bits_of(&other), "{mode:o}");
            }
            assert_eq!(Permissions::new(1, 2, 0, &after.list()), after);
            after.dismiss(&service);
            assert_eq!(after.plain_mode(), Some(mode));
        }
    }

    #[test]
    fn does_not_revive_access_that_chmod_removed() {
        let mut file = Permissions::new(0, 2, 0o640, &[]);
        file.admit(&account(8, 8), READ);
        file.entries.insert(MASK, 0);
        file.admit(&account(7, 7), READ);
        assert!(!file.allows(&account(8, 8), READ) && !file.allows(&account(3, 2), READ));
    }
}

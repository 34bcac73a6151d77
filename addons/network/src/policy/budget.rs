//! Limits the rules that one namespace's policies add to a node's table. A rule that does not fit allows nothing.

/// For each direction. A rule of a policy counts once for each pair of a peer and a port, a named port once for each
/// number that it stands for, and a block once for each of its parts.
pub const RULES_MAX: usize = 4096;
/// The addresses and ranges in those rules, each as often as it occurs.
pub const ADDRESSES_MAX: usize = 500_000;

#[derive(Default)]
pub struct Budget {
    rules: usize,
    addresses: usize,
    pub is_exceeded: bool,
}

impl Budget {
    pub fn take_rules(&mut self, count: usize) -> bool {
        let fits = take(&mut self.rules, count, RULES_MAX);
        self.is_exceeded |= !fits;
        fits
    }

    pub fn take_addresses(&mut self, count: usize) -> bool {
        let fits = take(&mut self.addresses, count, ADDRESSES_MAX);
        self.is_exceeded |= !fits;
        fits
    }
}

fn take(used: &mut usize, count: usize, limit: usize) -> bool {
    let fits = count <= limit - *used;
    if fits {
        *used += count;
    }
    fits
}

//! Valid pages that form trees of any depth. Each is refused for its depth or its shared pages, or is read whole.

use keelson_testkit::nests::{Choices, generate};

use super::Reader;
use super::page::{ELEMENT_BUCKET, ELEMENT_BYTES, FLAG_BRANCH, FLAG_LEAF, FLAG_META, header, meta};
use super::reader::DEPTH_MAX;
use crate::{DiskError, RealDisk};

/// The smallest size that is read.
const PAGE_BYTES: usize = 512;

/// A file that is built from its leaves upwards.
struct Pages(Vec<u8>);

impl Pages {
    fn count(&self) -> u64 {
        (self.0.len() / PAGE_BYTES) as u64
    }

    fn push(&mut self, flags: u16, elements: usize, content: &[u8], overflow: u32) -> u64 {
        let id = self.count();
        self.0.extend(header(id, flags, elements as u16, overflow));
        self.0.extend(content);
        self.0
            .resize((id as usize + 1 + overflow as usize) * PAGE_BYTES, 0);
        id
    }

    /// A leaf with the one key `k`.
    fn leaf(&mut self, flags: u32, value: &[u8]) -> u64 {
        let element = [flags, ELEMENT_BYTES as u32, 1, value.len() as u32].map(u32::to_le_bytes);
        self.push(FLAG_LEAF, 1, &[element.as_flattened(), b"k", value].concat(), 0)
    }

    fn branch(&mut self, children: &[u64], overflow: u32) -> u64 {
        let elements = children.iter().flat_map(|child| [0, *child]);
        let content = Vec::from_iter(elements.flat_map(u64::to_le_bytes));
        self.push(FLAG_BRANCH, children.len(), &content, overflow)
    }

    /// The values of the bucket with this root.
    fn read(mut self, root: u64) -> Result<Vec<u8>, DiskError> {
        let buckets = self.leaf(ELEMENT_BUCKET, [root, 0].map(u64::to_le_bytes).as_flattened());
        let first = [
            &header(0, FLAG_META, 0, 0)[..],
            &meta(buckets, 0, self.count(), 1, PAGE_BYTES as u32),
        ]
        .concat();
        self.0[..first.len()].copy_from_slice(&first);
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, self.0).unwrap();
        let mut values = Vec::new();
        Reader::open(&RealDisk, file.path())?.scan(b"k", &mut |_, value| {
            values.extend(value);
            Ok(())
        })?;
        Ok(values)
    }
}

/// The two meta pages and a leaf with the value 0.
fn start() -> (Pages, u64) {
    let mut pages = Pages(vec![0; 2 * PAGE_BYTES]);
    let leaf = pages.leaf(0, &[0]);
    (pages, leaf)
}

/// A tree of `depth` branches, some with a leaf on one side, and its values in order.
fn tree(choices: &mut Choices<'_>, depth: usize) -> (Pages, u64, Vec<u8>) {
    let ((mut pages, mut root), mut values) = (start(), vec![0]);
    for _ in 0..depth {
        let (value, mut children) = (choices.byte(), vec![root]);
        if choices.flag() {
            let is_last = choices.flag();
            children.insert(usize::from(is_last), pages.leaf(0, &[value]));
            values.insert(if is_last { values.len() } else { 0 }, value);
        }
        root = pages.branch(&children, choices.flag().into());
    }
    (pages, root, values)
}

#[test]
fn deep_tree_is_refused_or_read() {
    generate(30, |choices| {
        let depth = choices.depth(DEPTH_MAX);
        let (pages, root, expected) = tree(choices, depth);
        match pages.read(root) {
            Ok(values) => assert!(depth <= DEPTH_MAX && values == expected, "{depth}"),
            Err(error) => assert!(
                depth > DEPTH_MAX && error.to_string().contains("levels"),
                "{depth}: {error}"
            ),
        }
    });
}

#[test]
fn branches_that_share_their_child_are_refused() {
    for depth in [4, DEPTH_MAX] {
        let (mut pages, leaf) = start();
        let root = (0..depth).fold(leaf, |child, _| pages.branch(&[child, child], 0));
        let error = pages.read(root).unwrap_err().to_string();
        assert!(error.contains("more pages than the file"), "{error}");
    }
}

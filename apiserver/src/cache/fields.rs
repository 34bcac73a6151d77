//! The selectable fields of a cached object, in one allocation.

/// Ends each name and each value. UTF-8 never contains this byte, so no value can pass for another field.
const END: u8 = 0xff;

#[derive(Clone, Debug, Default)]
pub(super) struct Fields(Box<[u8]>);

impl Fields {
    /// Leaves out empty values, and the name and namespace, which are in the object's key.
    pub(super) fn new(fields: &[(impl AsRef<str>, String)]) -> Self {
        let mut bytes = Vec::new();
        for (name, value) in fields {
            let name = name.as_ref();
            if !value.is_empty() && name != "metadata.name" && name != "metadata.namespace" {
                for text in [name, value] {
                    bytes.extend_from_slice(text.as_bytes());
                    bytes.push(END);
                }
            }
        }
        Self(bytes.into())
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.0.len()
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        let mut texts = self.0.split(|byte| *byte == END);
        let mut pairs = std::iter::from_fn(|| texts.next().zip(texts.next()));
        let (_, value) = pairs.find(|(found, _)| *found == name.as_bytes())?;
        std::str::from_utf8(value).ok()
    }
}

//! Decodes CRI and CSI messages to JSON. A field that the definitions lack appears under its number.

use std::collections::HashMap;

use anyhow::{Context, Result, bail, ensure};
use prost::Message;
use prost::encoding::decode_varint;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};
use serde_json::{Map, Value};

use crate::life::text;

pub struct Definitions(HashMap<String, DescriptorProto>);

impl Definitions {
    pub fn load() -> Result<Self> {
        let output = std::process::Command::new("protoc")
            .current_dir(keelson_testkit::repository().join("proto/proto"))
            .args(["-o/dev/stdout", "cri/api.proto", "csi/csi.proto"])
            .output()
            .context("run protoc")?;
        ensure!(
            output.status.success(),
            "protoc: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        let mut definitions = Self(HashMap::new());
        for file in FileDescriptorSet::decode(&output.stdout[..])?.file {
            definitions.add(&format!(".{}", file.package()), &file.message_type);
        }
        Ok(definitions)
    }

    fn add(&mut self, scope: &str, messages: &[DescriptorProto]) {
        for message in messages {
            let name = format!("{scope}.{}", message.name());
            self.add(&name, &message.nested_type);
            self.0.insert(name, message.clone());
        }
    }

    /// `name` is fully qualified, such as `.runtime.v1.Mount`.
    pub fn decode(&self, name: &str, mut bytes: &[u8]) -> Result<Value> {
        let message = self.0.get(name).with_context(|| format!("no message {name}"))?;
        let mut out = Map::new();
        while !bytes.is_empty() {
            let key = decode_varint(&mut bytes)?;
            let number = decode_varint(&mut bytes)?;
            let payload = match key & 7 {
                0 => None,
                2 => Some(bytes.split_off(..number as usize).context("truncated message")?),
                other => bail!("unexpected wire type {other} in {name}"),
            };
            let Some(field) = message
                .field
                .iter()
                .find(|field| field.number() as u64 == key >> 3)
            else {
                out.insert(format!("#{}", key >> 3), format!("{number} {payload:?}").into());
                continue;
            };
            let values = match payload {
                Some(payload) => self.values(field, payload)?,
                None => vec![(number as i64).into()],
            };
            let slot = out.entry(field.name()).or_insert(Value::Null);
            for mut value in values {
                if field.type_name().ends_with("Entry") {
                    slot[text(&value["key"])] = text(&value["value"]).into();
                } else if field.label() != Label::Repeated {
                    *slot = value;
                } else if let Some(list) = slot.as_array_mut() {
                    list.push(value);
                } else {
                    *slot = vec![value.take()].into();
                }
            }
        }
        Ok(out.into())
    }

    fn values(&self, field: &FieldDescriptorProto, mut payload: &[u8]) -> Result<Vec<Value>> {
        Ok(match field.r#type() {
            Type::Message => vec![self.decode(field.type_name(), payload)?],
            Type::String | Type::Bytes => vec![match std::str::from_utf8(payload) {
                Ok(string) => string.into(),
                Err(_) => payload.escape_ascii().to_string().into(),
            }],
            _ => {
                let mut packed = Vec::new();
                while !payload.is_empty() {
                    packed.push((decode_varint(&mut payload)? as i64).into());
                }
                packed
            }
        })
    }
}

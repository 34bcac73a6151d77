//! Earlier paths and signatures of public items, kept for code outside this crate. The kubelet itself uses none of them.

#![expect(deprecated, reason = "earlier items refer to each other")]

/// Declares a released struct whose live form has gained fields, with the conversions between the two.
macro_rules! freeze {
    ($live:ty => $(#[$attribute:meta])* pub struct $name:ident {
        $($(#[$field_attribute:meta])* pub $field:ident: $type:ty,)*
    }) => {
        $(#[$attribute])*
        #[deprecated(since = "0.6.0")]
        pub struct $name {
            $($(#[$field_attribute])* pub $field: $type,)*
        }

        impl $name {
            fn of(live: $live) -> Self {
                Self { $($field: live.$field,)* }
            }

            /// The fields that the live type has gained get their defaults.
            pub(super) fn live(&self) -> $live {
                type Live = $live;
                let Self { $($field,)* } = self.clone();
                Live { $($field,)* ..Live::default() }
            }
        }
    };
}

mod file;
mod methods;
mod moved;
mod payloads;
mod saved;
mod string_errors;
mod topology;
mod wrappers;

pub use moved::*;
pub use wrappers::*;

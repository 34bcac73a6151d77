//! The form of bootstrap tokens.

pub const ID_LENGTH: usize = 6;
pub const SECRET_LENGTH: usize = 16;

/// The ID and the secret of a token. Both consist of lower-case letters and digits.
pub fn split_token(token: &str) -> Option<(&str, &str)> {
    let (id, secret) = token.split_once('.')?;
    let is_valid = |part: &str, length| {
        part.len() == length
            && part
                .bytes()
                .all(|byte| byte.is_ascii_digit() || byte.is_ascii_lowercase())
    };
    (is_valid(id, ID_LENGTH) && is_valid(secret, SECRET_LENGTH)).then_some((id, secret))
}

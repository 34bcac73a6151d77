//! The limits on request and response heads. hyper's defaults, 100 headers and 16 KiB, are far below Go's.
//!
//! An access proxy sends one header for each of a user's groups. Neither limit costs an idle connection any memory.

use hyper_util::server::conn::auto::Builder;

/// Headers of an HTTP/1 request or response.
pub const HEADERS_MAX: usize = 4096;
/// The headers of an HTTP/2 request or response, which counts 32 more bytes for each.
pub const HEADER_LIST_BYTES_MAX: u32 = 256 << 10;

/// A server's protocol settings with these limits.
pub fn http_builder<E>(executor: E) -> Builder<E> {
    let mut builder = Builder::new(executor);
    builder.http1().max_headers(HEADERS_MAX);
    builder.http2().max_header_list_size(HEADER_LIST_BYTES_MAX);
    builder
}

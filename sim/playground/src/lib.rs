//! The playground's WebAssembly module. `page/worker.js` passes it one request at a time, and
//! forwards its replies to the page. Both are JSON.
#![cfg(feature = "mutations")]
#![expect(unsafe_code, reason = "exports and imports need it")]

mod request;

use request::{Reply, Request};

#[link(wasm_import_module = "worker")]
unsafe extern "C" {
    /// Copies the request to `buffer`, which must have its length.
    fn read_request(buffer: *mut u8);
    /// Sends these bytes to the page.
    safe fn post_reply(bytes: *const u8, length: usize);
}

/// Handles the worker's request.
///
/// # Safety
/// `length` must be the size of the request in bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn handle(length: usize) {
    let mut json = vec![0; length];
    // SAFETY: The buffer has the request's length.
    unsafe { read_request(json.as_mut_ptr()) };

    let request = serde_json::from_slice::<Request>(&json).map_err(|error| error.to_string());
    let reply = request.and_then(|request| request.execute(post));
    post(reply.unwrap_or_else(|text| Reply::Error { text }));
}

fn post(reply: Reply) {
    let json = serde_json::to_vec(&reply).expect("a reply has only strings");
    post_reply(json.as_ptr(), json.len());
}

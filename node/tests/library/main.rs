//! Tests of the library that need the server or the paths of `holm`. The others are in
//! `runtime/src/tests`. All files form one binary, because linking a binary per file takes longer
//! than running the tests.

#[cfg(feature = "server")]
mod admin;
mod api;
#[cfg(feature = "server")]
mod corruption;
mod edits;
#[cfg(feature = "server")]
mod points;
#[cfg(feature = "server")]
mod session_layer;

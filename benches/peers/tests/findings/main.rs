//! Confirms each finding of the simulator with a program that uses only the library concerned.
//! Each test asserts the faulty behaviour, so it fails once an update of the library has fixed it.
#![forbid(unsafe_code)]

mod omni;
mod raft_io;

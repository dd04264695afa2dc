//! Tests of the black-box simulation of any protocol, and of experiments.

mod experiments;
mod protocols;

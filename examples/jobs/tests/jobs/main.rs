//! Tests the queue at four levels, from plain method calls to real processes.

mod deployment;
mod limits;
mod processes;
mod simulation;
mod virtual_time;

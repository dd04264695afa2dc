//! Tests of the handover, and of elections on slow disks.

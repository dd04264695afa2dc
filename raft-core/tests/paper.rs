//! One test for each statement of the Raft paper (Ongaro and Ousterhout, "In search of an
//! understandable consensus algorithm", extended version). Each test quotes its statement. The
//! harness also asserts the properties of figure 3 after every step.

mod figure_2;
mod figure_3;
mod section_5;
mod sections_6_to_8;

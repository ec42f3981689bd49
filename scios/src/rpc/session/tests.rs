//! Tests of two connected sessions in virtual time.

mod backpressure;
mod calls;
mod epochs;
mod fragments;
mod golden;
mod mutated;
mod pair;
mod seeded;

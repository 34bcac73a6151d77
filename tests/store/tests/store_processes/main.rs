//! Tests of the store that need code: real member processes, and its decoders.

mod admin;
mod compression;
mod decoders;
mod faults;
mod flags;
mod foreign;
mod limits;
mod members;
mod operators;
mod power;
mod refusals;
mod restore;
mod space;
mod specification;
mod transfers;
mod upgrade;
mod voters;

#![allow(unused, missing_docs)] // SKELETON
fn main() {}

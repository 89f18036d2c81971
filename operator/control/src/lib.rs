#![allow(unused, missing_docs)] // SKELETON

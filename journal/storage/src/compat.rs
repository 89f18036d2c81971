//! Keeps the names that earlier releases exported. New code must not use them.
#![allow(missing_docs, deprecated, reason = "each alias points to the documented item")]

impl crate::Storage {
    #[deprecated = "use `space`"]
    pub fn room(&self) -> tokio::sync::watch::Receiver<crate::FreeSpace> {
        self.space()
    }
    #[deprecated = "use `trim_through`"]
    pub fn begin_behind(&self, trimmed: crate::LogId, state: Vec<u8>, done: crate::Done) {
        self.trim_through(trimmed, state, done)
    }
    #[deprecated = "use `keep_space_for`"]
    pub fn keep_room_for(&self, next_base: crate::NextBase) {
        self.keep_space_for(next_base)
    }
    #[deprecated = "use `has_emergency_space`"]
    pub fn has_last_room(&self, bytes: u64) -> bool {
        self.has_emergency_space(bytes)
    }
}

impl crate::OpenError {
    #[deprecated = "use `is_out_of_space`"]
    pub fn is_for_want_of_room(&self) -> bool {
        self.is_out_of_space()
    }
}

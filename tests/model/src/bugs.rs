//! Defines the `Bug` type of a world, from each bug's variant, name and description.

macro_rules! bugs {
    ($($bug:ident $name:literal $description:literal,)*) => {
        /// A rule that is broken on purpose.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Bug {
            $(#[doc = $description] $bug,)*
        }

        impl Bug {
            /// Each bug with its name and description.
            pub const ALL: &[(Bug, &str, &str)] = &[$((Bug::$bug, $name, $description),)*];
        }
    };
}

pub(crate) use bugs;

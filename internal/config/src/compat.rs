//! Released types, which convert to and from the working types.

pub(crate) mod loaded;

//! Deprecated aliases for public items that were renamed after a release, so that programs written
//! against that release keep compiling. Each public module re-exports its aliases from here.
//!
//! Enums, traits and tuple structs are re-exported under their old names, because a type alias would
//! not cover their variants, implementations and constructors. rustc cannot warn about those uses.

pub(crate) mod loaded;

pub(crate) mod root {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `DetectedMemory`")]
    pub type Found = crate::DetectedMemory;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `LoadedConfig`")]
    pub type Loaded = crate::LoadedConfig;
}

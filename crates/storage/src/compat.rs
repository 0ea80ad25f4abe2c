//! Deprecated aliases for public items that were renamed after a release, so that programs written
//! against that release keep compiling. Each public module re-exports its aliases from here.
//!
//! Enums, traits and tuple structs are re-exported under their old names, because a type alias would
//! not cover their variants, implementations and constructors. rustc cannot warn about those uses.

pub(crate) mod storage_lsm {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `EngineStats`")]
    pub type EngineFigures = crate::storage::lsm::EngineStats;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `LevelStats`")]
    pub type LevelFigures = crate::storage::lsm::LevelStats;
}

pub(crate) mod util_text {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `DecodeError`")]
    pub use crate::util::text::DecodeError as NotText;
}

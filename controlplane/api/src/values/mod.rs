//! Values that occur in objects of any kind: JSON, names, quantities, selectors, durations and field errors.

pub mod age;
pub mod binary;
pub mod conditions;
pub mod duration;
pub mod formats;
pub mod json;
pub(crate) mod json_path;
pub mod json_text;
pub mod matching;
pub mod meter;
pub mod names;
pub(crate) mod pattern;
pub mod problem;
pub mod quantity;
pub mod schedule;
pub mod selector;
pub(crate) mod time;

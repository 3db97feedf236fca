//! Output formats: tables, JSON, YAML, names, JSONPath, Go templates and custom columns. These are pure functions from
//! values to text.

pub mod custom_columns;
pub mod name;
pub mod printer;

pub use printer::{OutputArgs, Printer};
pub use trierarch_console::{table, yaml};

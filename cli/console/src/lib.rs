//! What `trierarch` and its kubectl share: terminals, output, templates, durations and the user's text files.

pub mod clock;
pub mod duration;
pub mod exit;
pub mod go_template;
pub mod json;
pub mod jsonpath;
#[doc(hidden)]
pub mod kyaml;
pub mod output;
pub mod progress;
#[doc(hidden)]
pub mod table;
pub mod tabs;
pub mod terminal;
pub mod text_file;
pub mod whole_file;
pub mod yaml;

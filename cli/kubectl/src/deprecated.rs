//! Released items that this workspace no longer uses. Only this file may use `trierarch_data_commands`.

pub use trierarch_data_commands::backup::{Args as BackupArgs, run as backup};
pub use trierarch_data_commands::changes::{Args as ChangesArgs, run as changes};
pub use trierarch_data_commands::kept::{Args as KeptArgs, run as kept};
pub use trierarch_data_commands::move_claims::{Args as MoveArgs, run as move_claims};
pub use trierarch_data_commands::undo::{Args as UndoArgs, run as undo};

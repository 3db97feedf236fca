//! The image of each round.

use anyhow::Result;
use trierarch_integration::image;

use crate::api::{Api, eventually};

/// The size of the layer that no other image has.
const UNIQUE_LAYER_BYTES: usize = 128 << 10;

pub(crate) struct Image(image::Image);

/// Returns the name by which pods refer to the image of a round.
pub(crate) fn name(round: &str) -> String {
    image::name(&format!("soak/{round}"))
}

impl Image {
    pub(crate) fn for_round(round: &str) -> Result<Self> {
        let content: Vec<u8> = format!("{round}\n").bytes().cycle().take(UNIQUE_LAYER_BYTES).collect();
        image::Image::new(&format!("soak/{round}"), &content).map(Self)
    }

    /// Returns the path of the layer that no other image has, relative to the content store.
    pub(crate) fn unique_layer_path(&self) -> String {
        self.0.unique_layer_path()
    }

    /// Pushes the image, and starts an additional upload that is never finished.
    pub(crate) async fn push(&self, api: &Api) -> Result<()> {
        eventually("the push of an image", async || {
            self.0.abandon_upload(&api.0).await?;
            Ok(self.0.push(&api.0).await?)
        })
        .await
    }

    pub(crate) async fn delete(&self, api: &Api) -> Result<()> {
        eventually("the deletion of an image", async || Ok(self.0.delete(&api.0).await?)).await
    }
}

//! The messages between regions. They are JSON, because the two clusters upgrade apart: a field that one does not know is
//! ignored, and a call that it does not know is refused by name.

use quorate_config::token::TokenSecret;
use quorate_model::ClusterId;
use serde::{Deserialize, Serialize};

/// It has no `Debug`, because of the secret.
#[derive(Serialize, Deserialize)]
pub enum RegionRequest {
    /// The only call that a stranger may make.
    Pair {
        secret: TokenSecret,
        from: Introduction,
    },
    Hello(Introduction),
}

/// What a cluster says of itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Introduction {
    pub cluster: ClusterId,
    pub version: String,
    pub addresses: Vec<String>,
    /// Its name for the other one.
    pub calls_you: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum RegionResponse {
    Hello(Introduction),
    Refused(String),
    /// Another node may do better.
    Unavailable(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_messages() {
        quorate_recorded::records!("region-link")
            .json::<RegionRequest>("request")
            .json::<RegionResponse>("response")
            .check();
    }
}

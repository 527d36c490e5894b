//! Times flushes of a node's disk, as often as the daemon does.

use crate::conditions::Conditions;
use crate::trace;
use parking_lot::Mutex;
use quorate_model::NodeId;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const SAMPLES_PER_PROBE: u32 = 3;
const SLOW_PROBE_MS: u64 = 250;

#[derive(Default)]
pub struct SimDiskProbe(Mutex<Timing>);

#[derive(Default)]
struct Timing {
    began_ms: Option<u64>,
    last_ms: u64,
    is_wanted: bool,
}

impl SimDiskProbe {
    pub async fn run(self: Arc<Self>, node: NodeId, conditions: Arc<Conditions>) {
        for sample in (0..SAMPLES_PER_PROBE).cycle() {
            sleep(SAMPLE_INTERVAL).await;
            let is_due = sample == 0 || self.0.lock().is_wanted;
            if !is_due {
                continue;
            }
            let began = trace::now_ms();
            self.0.lock().began_ms = Some(began);
            sleep(conditions.fsync(node)).await;
            let last_ms = trace::now_ms() - began;
            *self.0.lock() = Timing { began_ms: None, last_ms, is_wanted: last_ms >= SLOW_PROBE_MS };
        }
    }

    pub fn probe_soon(&self) {
        self.0.lock().is_wanted = true;
    }

    pub fn flush_wait(&self) -> Duration {
        let timing = self.0.lock();
        trace::since(timing.began_ms).max(Duration::from_millis(timing.last_ms))
    }
}

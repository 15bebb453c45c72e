//! Tests across modules: damaged bytes, and power losses of a whole disk.

mod damage;
mod oracle;
mod power_loss;

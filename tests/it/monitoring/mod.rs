//! Health, metrics, alarms and the web console.

mod alarms;
mod console;
mod disk;
mod encryption;
mod events;
mod health;
mod metrics;
mod usage;

//! One node on a simulated disk, whose time and messages move only when the test says so.

mod actors;
mod allocations;
mod amnesia;
mod client_buffers;
mod connections;
mod conversion;
mod data_dir;
mod feed;
mod fence;
mod floods;
mod hints;
mod holdups;
mod http;
mod ingestion;
mod keyspaces;
mod large_sets;
mod large_values;
mod listing;
mod operations;
mod records;
mod relay;
mod replicas;
mod resp;
mod scripts;
mod support;
mod wear;

//! Tests of one node on a simulated disk. They share one binary, because each further binary would
//! take 30 s to compile the generic node again.
#![allow(clippy::unwrap_used, clippy::expect_used)]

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

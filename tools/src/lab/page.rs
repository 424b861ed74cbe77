//! The results as an HTML page, and as text for the terminal.

use indicatif::HumanBytes;

use super::charts::build_trade_off_chart;
use super::experiment::Experiment;
use super::grid::{FULL_SIZE_BYTES, Tuning, format_size, quote_word};
use super::metric::Metric;
use super::objective::{Choice, Objective, is_on_frontier};
use super::results::{Results, Row};
use super::theory::{self, MIN_TURNOVER};
use crate::common::html::{Page, Table};

pub struct Report<'a> {
    pub results: &'a Results,
    pub rows: &'a [Row],
    pub objective: &'a Objective,
    pub choice: Choice<'a>,
    /// The keyspace that the recommended command names.
    pub keyspace: &'a str,
}

impl Report<'_> {
    pub fn format_text(&self) -> String {
        let mut lines = vec![self.build_table(&Metric::HEADLINE).format_text()];
        lines.extend(self.compare_with_theory());
        lines.extend(self.collect_warnings());
        lines.push(format!("\n{}", self.format_verdict()));
        lines.push(format!("  {}", self.choice.configuration().format_command(self.keyspace)));
        if let Some((note, command)) = self.scale_to_full_size() {
            lines.push(format!("{note}\n  {command}"));
        }
        lines.join("\n")
    }

    pub fn render_html(&self) -> String {
        let mut page = Page::new("Coronet compaction lab");
        page.add_paragraph(&self.results.experiment.to_string());
        self.add_recommendation(&mut page);
        self.add_frontier(&mut page);
        self.add_latency(&mut page);
        self.add_theory(&mut page);
        self.add_method(&mut page);
        page.render()
    }

    fn experiment(&self) -> &Experiment {
        &self.results.experiment
    }

    fn format_verdict(&self) -> String {
        let Choice { row, missed } = &self.choice;
        let name = &row.configuration.name;
        if missed.is_empty() {
            return format!("For {}: use {name}.", self.objective);
        }
        format!(
            "No configuration fits ({}, at {} requests/s). Closest is {name}, with {}.",
            self.objective,
            self.experiment().rate,
            row.figures.describe(missed)
        )
    }

    /// A note and a command, if the lab's tree is a scale model.
    fn scale_to_full_size(&self) -> Option<(String, String)> {
        let chosen = self.choice.configuration();
        let factor = FULL_SIZE_BYTES as f64 / chosen.tuning.memtable_bytes as f64;
        let data_bytes = self.experiment().data_bytes;
        let note = format!(
            "These sizes suit {} per core. The same tree for {} per core (scaled, not measured):",
            HumanBytes(data_bytes),
            HumanBytes((data_bytes as f64 * factor) as u64)
        );
        (factor > 1.0).then(|| (note, chosen.to_full_size().format_command(self.keyspace)))
    }

    fn collect_warnings(&self) -> Vec<String> {
        let Row { configuration, figures } = self.choice.row;
        let rate = self.experiment().rate;
        let mut warnings = Vec::new();
        let slow = self.rows.iter().filter(|row| !row.figures.has_sustained_rate(rate)).count();
        if slow > 0 {
            warnings.push(format!(
                "{slow} of the configurations fell behind {rate} requests/s, so their figures are \
                 not comparable: lower --rate."
            ));
        }
        let runs = self.rows.iter().flat_map(|row| self.results.runs_of(&row.configuration));
        let disturbed = runs.filter(|run| run.was_quiet != Some(true)).count();
        if disturbed > 0 {
            warnings.push(format!(
                "Before {disturbed} of the runs the device was busy, or had no statistics: other \
                 programs may have affected the latencies. Repeat the lab on a quiet machine."
            ));
        }
        if figures.get(Metric::Turnover) < MIN_TURNOVER {
            warnings.push(format!(
                "The requests wrote only {} times the data, too little for a steady state of \
                 compaction: raise --requests if the workload has writes.",
                figures.format(Metric::Turnover)
            ));
        }
        if configuration.tuning.compression != "none" {
            warnings
                .push("The lab generates its values: set --compressible to match yours.".into());
        }
        if configuration.tuning.memtable_bytes > FULL_SIZE_BYTES {
            warnings.push("This memtable needs a `memory.memtable` of at least its size.".into());
        }
        warnings
    }

    fn compare_with_theory(&self) -> Vec<String> {
        let comparisons = theory::compare_strategies(self.rows);
        if comparisons.is_empty() {
            return Vec::new();
        }
        let deviations = comparisons.iter().filter(|comparison| !comparison.is_as_expected());
        let mut lines = vec![format!(
            "{} of {} comparisons put tiered, lazy-leveled and leveled in the order of theory.",
            comparisons.len() - deviations.clone().count(),
            comparisons.len()
        )];
        lines.extend(deviations.map(|other| other.explain_deviation(&self.results.experiment)));
        lines
    }

    fn build_table(&self, metrics: &[Metric]) -> Table {
        let mut header = vec!["configuration", "frontier", "fits"];
        header.extend(metrics.iter().map(|metric| metric.title()));
        let mut table = Table::new(&header);
        let mark = |is_marked: bool| if is_marked { "yes" } else { "" }.to_owned();
        for row in self.rows {
            let mut cells = vec![
                row.configuration.name.clone(),
                mark(is_on_frontier(row, self.rows, &Metric::AMPLIFICATIONS)),
                mark(self.objective.is_met(row, self.experiment().rate)),
            ];
            cells.extend(metrics.iter().map(|metric| row.figures.format(*metric)));
            table.add_row(cells).highlight_if(row == self.choice.row);
        }
        table
    }

    fn add_recommendation(&self, page: &mut Page) {
        let Row { configuration, figures } = self.choice.row;
        page.add_callout(&self.format_verdict());
        page.add_figures(&Metric::HEADLINE.map(|metric| (metric.title(), figures.format(metric))));
        page.add_code(&configuration.format_command(self.keyspace));
        if let Some((note, command)) = self.scale_to_full_size() {
            page.add_paragraph(&note).add_code(&command);
        }
        for warning in self.collect_warnings() {
            page.add_callout(&warning);
        }
    }

    fn add_frontier(&self, page: &mut Page) {
        page.add_heading("The trade-off").add_paragraph(
            "Lower left is better; T is the fanout. Dashed curves are theory, from T=2, where the \
             strategies meet. The gray line joins the best of each chart. In the tables, a \
             configuration is on the frontier if no other beats it in write, read and space \
             amplification at once.",
        );
        // Compression or more memory beat any strategy, and would hide how the strategies compare.
        let data_bytes = self.experiment().data_bytes;
        let mut shapes = self.rows.to_vec();
        shapes.retain(|row| row.configuration.tuning == Tuning::base(data_bytes));
        if (2..self.rows.len()).contains(&shapes.len()) {
            for (name, metric) in [("reads", Metric::Reads), ("space", Metric::Space)] {
                let title = format!("Strategies alone: {name} against writes");
                page.add_chart(&build_trade_off_chart(
                    &title,
                    [Metric::Writes, metric],
                    &shapes,
                    data_bytes,
                ));
            }
        }
        for (title, axes) in [
            ("Reads (sorted runs) against writes", [Metric::Writes, Metric::Reads]),
            ("Space against writes", [Metric::Writes, Metric::Space]),
            ("Space against reads", [Metric::Reads, Metric::Space]),
            ("Tail latency against writes", [Metric::Writes, Metric::P99]),
        ] {
            page.add_chart(&build_trade_off_chart(title, axes, self.rows, data_bytes));
        }
        let details = [Metric::PeakSpace, Metric::Probes, Metric::DiskReads, Metric::Levels];
        page.add_table(&self.build_table(&[&Metric::AMPLIFICATIONS[..], &details].concat()));
    }

    fn add_latency(&self, page: &mut Page) {
        let mut metrics = vec![Metric::Rate];
        metrics.extend(Metric::PERCENTILES.map(|(metric, _)| metric));
        metrics.extend([Metric::Stalls, Metric::Throughput, Metric::BurstStalls]);
        page.add_heading("Latency, stalls and throughput").add_paragraph(
            "Latency counts from when a request was due. The burst follows the measured phase, \
             with 64 requests in flight. Stalls are the time in which the engine slowed writers.",
        );
        page.add_table(&self.build_table(&metrics));
    }

    fn add_theory(&self, page: &mut Page) {
        page.add_heading("Theory").add_paragraph(
            "At equal fanout, tiered should write least, leveled should have the fewest sorted \
             runs, lazy-leveled should lie between them in both, and tiered should need most space.",
        );
        for line in self.compare_with_theory() {
            page.add_callout(&line);
        }
        let mut header = vec!["configuration"];
        header.extend(Metric::AMPLIFICATIONS.iter().flat_map(|metric| [metric.title(), "theory"]));
        let mut table = Table::new(&header);
        let data_bytes = self.experiment().data_bytes as f64;
        for Row { configuration, figures } in self.rows {
            let memtables = data_bytes / configuration.tuning.memtable_bytes as f64;
            let model =
                theory::predict_figures(configuration.strategy, configuration.fanout, memtables);
            let pairs = Metric::AMPLIFICATIONS.map(|m| [figures.format(m), model.format(m)]);
            table.add_row(std::iter::once(configuration.name.clone()).chain(pairs.concat()));
        }
        page.add_table(&table).add_paragraph(
            "The model assumes uniform overwrites, a full last level, compactions that take no \
             time, and SSTables that hold exactly the keys and values. A real tree has more runs \
             and needs more space: runs wait for their compaction, entries have metadata, and with \
             a whole number of levels the upper ones hold a larger share. Compression and blobs \
             are not in the model.",
        );
    }

    fn add_method(&self, page: &mut Page) {
        let Results { experiment, machine, .. } = self.results;
        let base = Tuning::base(experiment.data_bytes);
        page.add_heading("Method").add_paragraph(&format!(
            "Each run starts an empty node, loads the data, waits for compaction, warms up with {} \
             requests and measures {}. Unless its name says otherwise, a configuration has a \
             memtable of {}, SSTables of {}, {} filter bits, no compression and no blobs. Write \
             amplification is bytes of flushes and compactions per byte of keys and values, \
             without the WAL. Read amplification is the number of sorted runs. Space amplification \
             is bytes on disk per byte of live keys and values, without the WAL. The last two are \
             averages over time. Of several runs the median is shown; results.json has all.",
            experiment.warmup_requests(),
            experiment.requests,
            format_size(base.memtable_bytes),
            format_size(base.table_bytes),
            base.filter_bits,
        ));
        let words = std::env::args_os().skip(1).map(|word| quote_word(&word.to_string_lossy()));
        page.add_paragraph(&format!("{}; {}. To repeat:", machine.hardware, machine.server));
        page.add_code(&format!("coronet {}", words.collect::<Vec<_>>().join(" ")));
    }
}

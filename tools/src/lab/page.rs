//! The results as an HTML page, and as text for the terminal.

use coronet_text::{format_bytes, format_size_setting};

use super::charts::build_trade_off_chart;
use super::experiment::Experiment;
use super::grid::{FULL_SIZE_BYTES, Tuning, default_policy};
use super::machine::Machine;
use super::metric::Metric;
use super::objective::{Choice, Objective, is_on_frontier};
use super::results::{Results, Row};
use super::theory::{self, MIN_TURNOVER};
use crate::common::format_command_line;
use crate::common::html::{Page, Table};

pub struct Report<'a> {
    pub results: &'a Results,
    pub rows: &'a [Row],
    pub objective: &'a Objective,
    /// `None` if every configuration fell behind.
    pub choice: Option<Choice<'a>>,
    /// The keyspace that the recommended command names.
    pub keyspace: &'a str,
}

struct Command {
    note: String,
    line: String,
}

impl Report<'_> {
    pub fn format_text(&self) -> String {
        let mut lines = vec![self.build_table(&Metric::HEADLINE).format_text()];
        lines.extend(self.compare_with_theory());
        lines.extend(self.collect_warnings());
        lines.push(self.describe_default());
        lines.push(format!("\n{}", self.format_verdict()));
        let (production, measured) = self.list_commands();
        lines.extend(production.map(|Command { note, line }| format!("{note}\n\n{line}\n")));
        // Scripts find the measured settings by their indentation.
        lines.extend(measured.map(|Command { note, line }| format!("{note}\n  {line}")));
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
        let rate = self.experiment().rate;
        let Some(Choice { row, missed }) = &self.choice else {
            return format!(
                "No advice: at {rate} requests/s every configuration fell behind or lost values, so the \
                 figures do not hold. Lower --rate, or use an idle machine; choose another --out."
            );
        };
        let name = &row.configuration.name;
        if missed.is_empty() {
            return format!("For {}: use {name}.", self.objective);
        }
        format!(
            "No configuration fits ({}, at {rate} requests/s). Closest is {name}, with {}.",
            self.objective,
            row.figures.describe(missed)
        )
    }

    fn describe_default(&self) -> String {
        let name = format!("A new keyspace has the policy {}", default_policy());
        match self.rows.iter().find(|row| row.configuration.is_default()) {
            Some(row) => format!("{name}: {}.", row.figures.describe(&Metric::AMPLIFICATIONS)),
            None => format!("{name}; add `default` to --strategy to measure it, too."),
        }
    }

    /// The first command is safe in production; the second has the sizes of a scale model.
    fn list_commands(&self) -> (Option<Command>, Option<Command>) {
        let Some(chosen) = self.choice.as_ref().map(Choice::configuration) else {
            return (None, None);
        };
        let factor = FULL_SIZE_BYTES as f64 / chosen.tuning.memtable_bytes as f64;
        let data_bytes = self.experiment().data_bytes;
        let time_scale = self.experiment().time_scale();
        let production = chosen.format_production_command(self.keyspace);
        if factor <= 1.0 && time_scale == 1.0 {
            let note =
                format!("These sizes were measured with {} per core:", format_bytes(data_bytes));
            return (None, Some(Command { note, line: chosen.format_command(self.keyspace, 1.0) }));
        }
        let note = format!(
            "In production, set this. The figures are those of {} per core with a memtable of {}:",
            format_bytes((data_bytes as f64 * factor) as u64),
            format_bytes(FULL_SIZE_BYTES)
        );
        let test_note = format!(
            "Only on a test node, for `coronet lab check`: the measured sizes, which suit {}.",
            format_bytes(data_bytes)
        );
        let test = Command { note: test_note, line: chosen.format_command("trial", time_scale) };
        (Some(Command { note, line: production }), Some(test))
    }

    fn collect_warnings(&self) -> Vec<String> {
        let rate = self.experiment().rate;
        let mut warnings = Vec::new();
        if cfg!(debug_assertions) {
            warnings
                .push("This build is not optimized: latency and throughput do not hold.".into());
        }
        let behind = self.rows.iter().filter(|row| row.figures.has_fallen_behind(rate)).count();
        if behind > 0 {
            warnings.push(format!(
                "{behind} of the configurations fell behind {rate} requests/s or had a backlog of \
                 compactions, so their figures do not hold and they are not recommended: lower --rate."
            ));
        }
        for Row { configuration, figures } in
            self.rows.iter().filter(|row| row.figures.has_losses())
        {
            warnings.push(format!(
                "{} has dropped values that {} % of the reads needed, so it is not recommended.",
                configuration.name,
                figures.format(Metric::Losses)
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
        let Some(Row { configuration, figures }) = self.choice.as_ref().map(|it| it.row) else {
            return warnings;
        };
        if figures.get(Metric::Turnover) < MIN_TURNOVER {
            warnings.push(format!(
                "The requests wrote only {} times the data, too little for a steady state of \
                 compaction: raise --requests if the workload has writes.",
                figures.format(Metric::Turnover)
            ));
        }
        if figures.get(Metric::Misses) > 50.0 {
            warnings
                .push("Most reads found no value, so the latencies are those of misses.".into());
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
        let valid = self.list_valid_rows();
        let comparisons = theory::compare_strategies(&valid);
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

    /// The rows that have neither fallen behind nor lost values.
    fn list_valid_rows(&self) -> Vec<Row> {
        let rate = self.experiment().rate;
        self.rows.iter().filter(|row| row.figures.is_valid(rate)).cloned().collect()
    }

    fn build_table(&self, metrics: &[Metric]) -> Table {
        let mut header = vec!["configuration", "frontier", "fits"];
        header.extend(metrics.iter().map(|metric| metric.title()));
        let mut table = Table::new(&header);
        let mark = |is_marked: bool| if is_marked { "yes" } else { "no" }.to_owned();
        let rate = self.experiment().rate;
        let valid = self.list_valid_rows();
        for row in self.rows {
            let is_valid = row.figures.is_valid(rate);
            let fault = if row.figures.has_losses() { "loses data" } else { "behind" };
            let mut cells = vec![
                row.configuration.name.clone(),
                mark(is_valid && is_on_frontier(row, &valid, &Metric::AMPLIFICATIONS)),
                if is_valid { mark(self.objective.is_met(row, rate)) } else { fault.to_owned() },
            ];
            cells.extend(metrics.iter().map(|metric| row.figures.format(*metric)));
            table.add_row(cells).highlight_if(self.choice.as_ref().is_some_and(|it| it.row == row));
        }
        table
    }

    fn add_recommendation(&self, page: &mut Page) {
        match self.choice.as_ref().is_some_and(|choice| choice.missed.is_empty()) {
            true => page.add_result(&self.format_verdict()),
            false => page.add_callout(&self.format_verdict()),
        };
        if let Some(Choice { row, .. }) = &self.choice {
            page.add_figures(&Metric::HEADLINE.map(|it| (it.title(), row.figures.format(it))));
        }
        page.add_paragraph(&self.describe_default());
        let (production, measured) = self.list_commands();
        for Command { note, line } in production.into_iter().chain(measured) {
            page.add_paragraph(&note).add_code(&line);
        }
        for warning in self.collect_warnings() {
            page.add_callout(&warning);
        }
    }

    fn add_charts(&self, page: &mut Page, valid: &[Row]) {
        page.add_paragraph(
            "Lower left is better; T is the fanout. Dashed curves are theory, from T=2, where the \
             strategies meet. The gray line joins the best of each chart. In the tables, a \
             configuration is on the frontier if no other beats it in SSTable writes, sorted runs \
             and space at once. The charts omit configurations that fell behind or lost values.",
        );
        // Compression or more memory beat any strategy, and would hide how the strategies compare.
        let data_bytes = self.experiment().data_bytes;
        let mut shapes = valid.to_vec();
        shapes.retain(|Row { configuration, .. }| configuration.tuning == Tuning::base(data_bytes));
        if (2..valid.len()).contains(&shapes.len()) {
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
            page.add_chart(&build_trade_off_chart(title, axes, valid, data_bytes));
        }
    }

    fn add_frontier(&self, page: &mut Page) {
        page.add_heading("The trade-off");
        let valid = self.list_valid_rows();
        if valid.is_empty() {
            page.add_paragraph("There are no charts, because no run is valid.");
        } else {
            self.add_charts(page, &valid);
        }
        let details =
            [Metric::PeakSpace, Metric::Probes, Metric::DiskReads, Metric::Misses, Metric::Levels];
        page.add_table(&self.build_table(&[&Metric::AMPLIFICATIONS[..], &details].concat()));
        page.add_heading("Write amplification").add_paragraph(
            "Bytes written to the device per byte of keys and values, and their parts. Each commit \
             fills a page of the WAL, so that part depends on the rate and not on the configuration.",
        );
        let total = [Metric::WriteAmplification];
        page.add_table(&self.build_table(&[&total[..], &Metric::WRITE_PARTS].concat()));
    }

    fn add_latency(&self, page: &mut Page) {
        let mut metrics = vec![Metric::Rate];
        metrics.extend(Metric::PERCENTILES.map(|(metric, _)| metric));
        metrics.extend([Metric::Backlog, Metric::Stalls, Metric::Throughput, Metric::BurstStalls]);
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
            page.add_paragraph(&line);
        }
        let mut header = vec!["configuration"];
        header.extend(Metric::AMPLIFICATIONS.iter().flat_map(|metric| [metric.title(), "theory"]));
        let mut table = Table::new(&header);
        let data_bytes = self.experiment().data_bytes as f64;
        for Row { configuration, figures } in
            self.rows.iter().filter(|row| row.configuration.policy.is_none())
        {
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
             a whole number of levels the upper ones hold a larger share. Compression, blobs \
             and lifetimes are not in the model.",
        );
    }

    fn add_method(&self, page: &mut Page) {
        let Results { experiment, machine, .. } = self.results;
        let base = Tuning::base(experiment.data_bytes);
        page.add_heading("Method").add_paragraph(&format!(
            "Each run starts an empty node, loads the data, waits for compaction, warms up with {} \
             requests and measures {}. Unless its name says otherwise, a configuration has a \
             memtable of {}, SSTables of {}, {} filter bits, no compression and no blobs. SSTable \
             writes are the part of the write amplification that flushes and compactions cause. Read \
             amplification is SSTables probed per lookup. Space amplification is bytes of SSTables \
             and blob files per byte of live keys and values; it and the sorted runs are \
             averages over time. Of several runs the median is shown; results.json has all.",
            experiment.warmup_requests(),
            experiment.requests,
            format_size_setting(base.memtable_bytes),
            format_size_setting(base.table_bytes),
            base.filter_bits,
        ));
        let date = humantime::format_rfc3339_seconds(std::time::SystemTime::now());
        let Machine { hardware, server } = machine;
        page.add_paragraph(&format!("{hardware}; {server}; page of {date}. To repeat:"));
        page.add_code(&format_command_line());
    }
}

"""Tables and verdicts. `results[operation][server]` lists the reports of `coronet bench`, one per round."""

import collections
import operator
import statistics

CORONET = "Coronet"
# Above this load the generator limits a closed loop.
SATURATED_PERCENT = 90
FIGURES = {
    "throughput": lambda report: report["throughput"],
    "CPU per request": lambda report: report["server"]["micros_per_request"],
    "requests per CPU second": lambda report: 1e6 / report["server"]["micros_per_request"],
    "p99": lambda report: (report["get"] or report["put"])["service_us"]["p99"],
    "server busy": lambda report: report["server"]["percent"],
    "generator busy": lambda report: report["generator"]["percent"],
}
RELATIONS = {"at most": operator.le, "at least": operator.ge, "below": operator.lt}
# Each column has the format of its cells.
MEDIAN_COLUMNS = {
    "throughput": "{:,.0f}/s",
    "CPU per request": "{:,.2f} us",
    "p99": "{:,.0f} us",
    "server busy": "{:.0f} %",
    "generator busy": "{:.0f} %",
}
RATIO_COLUMNS = ("throughput", "requests per CPU second", "p99")

# Requires that Coronet's `figure`, divided by that of `peer`, is in `relation` to `limit`.
Aim = collections.namedtuple("Aim", "operation figure peer relation limit")


def compute_median(reports, figure):
    return statistics.median(map(FIGURES[figure], reports))


def compute_ratios(servers, peer, figure):
    """Returns Coronet's figure divided by that of `peer`, for each round."""
    pick = FIGURES[figure]
    return [pick(ours) / pick(theirs) for ours, theirs in zip(servers[CORONET], servers[peer])]


def format_table(heads, rows):
    return "\n".join("| " + " | ".join(row) + " |" for row in [heads, ["---"] * len(heads), *rows])


def format_servers(servers):
    rows = []
    for name, reports in servers.items():
        medians = [cell.format(compute_median(reports, figure)) for figure, cell in MEDIAN_COLUMNS.items()]
        ratios = [f"{statistics.median(compute_ratios(servers, name, figure)):.2f}" for figure in RATIO_COLUMNS]
        rows.append([name, *medians, *ratios])
    return format_table(["", *MEDIAN_COLUMNS, *(f"{figure}, ours / theirs" for figure in RATIO_COLUMNS)], rows)


def judge_aim(aim, results):
    servers = results[aim.operation]
    ratios = compute_ratios(servers, aim.peer, aim.figure)
    median = statistics.median(ratios)
    is_met = RELATIONS[aim.relation]
    verdict = "met" if is_met(median, aim.limit) else "**missed**"
    if len({is_met(ratio, aim.limit) for ratio in ratios}) > 1:
        verdict += ", but not in every round"
    generator_percent = max(compute_median(servers[name], "generator busy") for name in (CORONET, aim.peer))
    if aim.figure == "throughput" and generator_percent > SATURATED_PERCENT:
        verdict = "undecided: the generator was the limit"
    return [
        f"{aim.operation}, {aim.figure}",
        aim.peer,
        f"{aim.relation} {aim.limit}",
        f"{median:.2f} ({min(ratios):.2f} to {max(ratios):.2f})",
        verdict,
    ]


def format_report(title, facts, results, aims):
    parts = [f"# {title}", "\n".join(f"- {fact}" for fact in facts)]
    for operation, servers in results.items():
        parts += [f"## {operation}", format_servers(servers)]
    heads = ["figure", "peer", "aim, ours / theirs", "median (least to most)", "verdict"]
    parts += ["## Aims", format_table(heads, [judge_aim(aim, results) for aim in aims])]
    return "\n\n".join(parts)

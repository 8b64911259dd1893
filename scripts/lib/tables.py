"""Turns reports of the load generators into cells and tables of Markdown. Several reports of one load are its rounds."""

import statistics
import subprocess


def median(reports, field):
    return statistics.median(report[field] for report in reports)


def rate(reports):
    return f"{median(reports, 'pairs_per_s'):,.0f}"


def latency_ms(reports):
    return f"{median(reports, 'latency_us_p50') / 1000:.2f} / {median(reports, 'latency_us_p99') / 1000:.2f}"


def latency_us(reports):
    return f"{median(reports, 'latency_us_p50'):.0f} / {median(reports, 'latency_us_p99'):.0f}"


def ratios(ours, theirs, field="pairs_per_s"):
    """One ratio for each round."""
    return [a[field] / max(b[field], 1e-9) for a, b in zip(ours, theirs)]


def spread(values):
    """Median, minimum and maximum."""
    return f"{statistics.median(values):.2f} ({min(values):.2f}–{max(values):.2f})"


def ratio(ours, theirs, field="pairs_per_s"):
    return spread(ratios(ours, theirs, field))


def versus(first, second, latency, inverse=False) -> list[str]:
    """Both rates, their ratio, and both latencies."""
    return [rate(first), rate(second), ratio(second, first) if inverse else ratio(first, second), latency(first), latency(second)]


def cpu_us(field, *sides) -> str:
    return " / ".join(f"{median(reports, field):.1f}" for reports in sides)


def errors(reports):
    codes = {}
    for report in reports:
        for code, count in report["errors_by_code"].items():
            codes[code] = codes.get(code, 0) + count
    found = [f"{count} × {code}" for code, count in sorted(codes.items())]
    moved = sum(report["leader_moved"] for report in reports)
    if moved:
        found.append(f"the leader changed in {moved} runs")
    return ", ".join(found) or "none"


def table(head, rows):
    return ["| " + " | ".join(head) + " |", "|" + "---|" * len(head), *("| " + " | ".join(row) + " |" for row in rows)]


def section(title, head, rows) -> list[str]:
    """A table with a title. `head` has the names of the columns, separated by " | "."""
    return ["", f"{title}:", "", *table(head.split(" | "), (map(str, row) for row in rows))]


def version(binary):
    answer = subprocess.run([binary, "--version"], capture_output=True, text=True, timeout=10, check=False)
    lines = (answer.stdout or answer.stderr).strip().splitlines()
    return lines[0].replace(" Version:", "") if lines else "unknown"

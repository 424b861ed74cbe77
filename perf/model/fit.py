"""Least squares of the relative error, with coefficients that are not negative."""

SWEEPS = 20_000


def predict(coefficients, counts):
    return sum(price * counts[term] for term, price in coefficients.items())


def fit(runs, target, terms):
    """Returns the price of each term, by coordinate descent. Each run maps terms and target to their values."""
    runs = [run for run in runs if run[target] > 0]
    columns = {term: [run[term] / run[target] for run in runs] for term in terms}
    coefficients = dict.fromkeys(terms, 0.0)
    residuals = [1.0] * len(runs)
    for _ in range(SWEEPS):
        for term, column in columns.items():
            best = sum(x * residual for x, residual in zip(column, residuals)) / sum(x * x for x in column)
            step = max(best, -coefficients[term])
            coefficients[term] += step
            residuals = [residual - step * x for x, residual in zip(column, residuals)]
    return coefficients

"""Prints the figures as Markdown."""

from collections import Counter


def show(results):
    """For each event, `results` has the result behind HAProxy and that behind the gate."""
    complete = {event: sides for event, sides in results.items() if all("rows" in side for side in sides)}
    print("\nA cell has the failed attempts, and the longest time without service.\n")
    print("| event | client | behind HAProxy | behind the gate |\n| --- | --- | --- | --- |")
    for event, sides in complete.items():
        for number, client in enumerate(sides[0]["rows"]):
            print("|", " | ".join(["" if number else event, client, *(cost(side["rows"][client]) for side in sides)]), "|")
    for number, place in enumerate(["HAProxy", "the gate"]):
        show_details(place, {event: sides[number] for event, sides in complete.items()})


def cost(row):
    if row["seconds"] is None:
        return f"**{row['fate'] or 'not served again'}**"
    figures = f"{sum(row['errors'].values())} of {row['attempts']}, {row['seconds']:.1f} s"
    return f"{figures}, **{row['fate']}**" if row["fate"] else figures


def show_details(place, results):
    writes = total(result["writes"] for result in results.values())
    print(f"\nBehind {place}, {writes['landed']} of {writes['stale']} stale writes have landed.", end=" ")
    print(f"{writes['missing']} of {writes['acknowledged']} acknowledged writes are missing.\n")
    for event, result in results.items():
        errors = total(row["errors"] for row in result["rows"].values())
        kinds = ", ".join(f"{count} × `{kind}`" for kind, count in errors.most_common())
        if sentences := result["notes"] + ([f"Errors: {kinds}."] if kinds else []):
            print(f"- {event}.", *sentences)


def total(counts):
    return sum(map(Counter, counts), Counter())

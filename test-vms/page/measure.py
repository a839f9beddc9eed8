"""measure.py SOCKET SUMMARY COUNT: the browser's part of the benchmark `page-render`. Prints lists of samples as JSON.

SUMMARY is a file with the summary of a large cell. All other answers come from the agent at SOCKET."""

import json
import sys
from collections import defaultdict
from pathlib import Path

from harness import change_summaries, chromium, covey_ui, new_context

# `nextRender()` waits for the next render that has data. The measure includes style and layout.
OBSERVE = """
window.nextRender = () => new Promise(resolve => new PerformanceObserver((list, observer) => {
    if (!document.querySelector('.verdict')) return;
    observer.disconnect();
    const { startTime, duration } = list.getEntries().at(-1);
    resolve({ duration, end: startTime + duration });
}).observe({ type: 'measure' }));
window.firstRender = nextRender();
window.durations = [];
new PerformanceObserver(list => durations.push(...list.getEntries().map(entry => entry.duration)))
    .observe({ type: 'measure' });
"""
FIRST_PAINT = """new Promise(resolve => new PerformanceObserver(list => {
    list.getEntriesByName('first-contentful-paint').forEach(entry => resolve(entry.startTime));
}).observe({ type: 'paint', buffered: true }))"""
PAGE_BYTES = """performance.getEntries().filter(entry => entry.encodedBodySize && !entry.name.includes('/v1/'))
    .reduce((total, entry) => total + entry.encodedBodySize, 0)"""
# Changes the usage of all nodes and jobs, as a new summary does.
UPDATE = """() => {
    large.map.cpu = large.map.cpu.map(share => (share + 37) % 100);
    large.jobs.forEach(job => job.usage.cpu_milli = Math.random() * job.limit.cpu_milli);
    dispatchEvent(new Event('resize'));
    return nextRender();
}"""
# The view is built from nothing, as when the user comes from another one.
REBUILD = """() => {
    document.querySelector('main').replaceChildren();
    dispatchEvent(new Event('resize'));
    return nextRender();
}"""


def open_page(context, link):
    context.add_init_script(OBSERVE)
    page = context.new_page()
    page.goto(link)
    return page


def main(socket, summary, count):
    samples = defaultdict(list)
    with chromium() as browser:
        for _ in range(int(count)):
            with covey_ui(socket) as link, new_context(browser) as context:
                page = open_page(context, link)
                samples["verdict_ms"].append(page.evaluate("firstRender")["end"])
                samples["paint_ms"].append(page.evaluate(FIRST_PAINT))
                samples["kilobytes"].append(page.evaluate(PAGE_BYTES) / 1000)
            with covey_ui(socket) as link, new_context(browser, 1600, 1000) as context:
                change_summaries(context, f"data => Object.assign(data, window.large ??= {Path(summary).read_text()})")
                page = open_page(context, link)
                # The first view is drawn in several renders. Nothing else runs in the page until they are over.
                page.evaluate("firstRender.then(nextRender).then(nextRender)")
                samples["first_render_ms"].append(max(page.evaluate("durations")))
                assert page.locator(".map .cursor, table.jobs").count() == 2
                samples["render_ms"].append(page.evaluate(REBUILD)["duration"])
                samples["update_ms"].append(page.evaluate(UPDATE)["duration"])
                samples["elements"].append(page.locator("*").count())
    print(json.dumps(samples))


main(*sys.argv[1:])

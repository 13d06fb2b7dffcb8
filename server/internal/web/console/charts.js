// Charts of the last hour, drawn with uPlot.
import { clock, count, took } from "./format.js";

/* global uPlot */

const charts = new Map();

const color = (name) => () => getComputedStyle(document.documentElement).getPropertyValue(name).trim();

function axis(values, size) {
  return { stroke: color("--dim"), grid: { stroke: color("--line"), width: 1 }, ticks: { show: false }, font: "12px system-ui", values, size };
}

// legend returns the function that describes a series in the legend: by the point under the cursor, or else by the latest.
const legend = (format) => (chart, value, series, point) => {
  const shown = point === null || point === undefined ? chart.data?.[series]?.at(-1) : value;
  return shown === null || shown === undefined ? "no calls" : format(shown);
};

function make(element, series, format) {
  const chart = new uPlot({
    width: element.clientWidth, height: 165, cursor: { y: false, drag: { x: false, y: false } },
    scales: { x: { range: (_, low, high) => { const now = Date.now() / 1000; return [Math.min(low ?? now, now - 300), Math.max(high ?? now, now)]; } }, y: { range: (_, low, high) => [0, Math.max(high || 0, series[0].least) * 1.1] } },
    axes: [axis(undefined, 44), axis((_, ticks) => ticks.map((tick) => (tick ? format(tick) : "0")), 60)],
    series: [{ label: "Time", value: legend((seconds) => clock(1000 * seconds)) }, ...series.map(({ label, stroke, width }) => ({
      label, stroke: color(stroke), width: width ?? 2, points: { show: false }, value: legend(format),
    }))],
  }, [[], ...series.map(() => [])], element);
  new ResizeObserver(() => chart.setSize({ width: element.clientWidth, height: 165 })).observe(element);
  return chart;
}

const kinds = {
  rate: {
    series: [{ label: "Operations per second", stroke: "--accent", least: 1 }, { label: "Failed", stroke: "--bad" }],
    format: count,
    of: (point) => [Number(point.operations) / 10, Object.values(point.failed).reduce((sum, n) => sum + Number(n), 0) / 10],
  },
  time: {
    series: [{ label: "p99", stroke: "--accent", least: 0.0001 }, { label: "p50", stroke: "--good" }],
    format: took,
    of: (point) => [point.slowest || null, point.median || null],
  },
};

// draw updates the charts on the page.
export function draw(points) {
  for (const [element, chart] of charts) {
    if (element.isConnected) continue;
    chart.destroy();
    charts.delete(element);
  }
  for (const element of document.querySelectorAll("[data-own]")) {
    const { series, format, of } = kinds[element.dataset.own];
    if (!charts.has(element)) charts.set(element, make(element, series, format));
    const times = points.map((point) => Number(point.atMs) / 1000);
    const values = points.map(of);
    charts.get(element).setData([times, ...series.map((_, i) => values.map((value) => value[i]))]);
  }
}

matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => charts.forEach((chart) => chart.redraw(false)));

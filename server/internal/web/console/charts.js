// Charts of the last hour, drawn with uPlot.
import { h } from "./dom.js";
import { dateText, rate, took } from "./format.js";

const height = 104;
const interval = 10; // seconds that a point covers

const charts = new Map();

const color = (name, alpha = "") => () => getComputedStyle(document.documentElement).getPropertyValue(name).trim() + alpha;

export const failuresOf = (point) => Object.values(point.failed).reduce((sum, n) => sum + Number(n), 0);

// Each chart has its series, the least value at the top of its axis, and the values of a point.
const kinds = {
  rate: { series: [["per second", "--accent"]], least: 1, format: rate, of: (point) => [Number(point.operations) / interval] },
  failures: { series: [["per second", "--bad-fill"]], least: 1, format: rate, of: (point) => [failuresOf(point) / interval] },
  time: { series: [["p99", "--accent"], ["p50", "--good-fill"]], least: 0.0001, format: took, of: (point) => [point.slowest || null, point.median || null] },
};

const minuteOf = (seconds, i) => dateText(1000 * seconds).slice(11, 16) + (i === 0 ? " UTC" : "");

function make(element, { series, least, format }) {
  const axis = { stroke: color("--dim"), ticks: { show: false }, font: `11px ${getComputedStyle(element).fontFamily}` };
  const readout = element.appendChild(h("div", { class: "readout" }));
  const describe = ({ cursor: { idx }, data: [times, ...values] }) => {
    const parts = series.map(([label], i) => `${format(values[i][idx])} ${label}`);
    readout.textContent = times[idx] ? `${dateText(1000 * times[idx])}\n${parts.join(", ")}` : "";
  };
  const chart = new uPlot({
    width: element.clientWidth, height, padding: [8, 26, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false } },
    hooks: { setCursor: [describe] },
    scales: {
      x: { time: false, range: (_, low, high) => [Math.min(low, high - 60), high] },
      y: { range: (_, low, high) => [0, Math.max(high || 0, least) * 1.15] },
    },
    axes: [
      { ...axis, size: 20, grid: { show: false }, incrs: [60, 120, 300, 600, 900, 1800, 3600], space: 70, values: (_, ticks) => ticks.map(minuteOf) },
      { ...axis, size: 50, space: 22, grid: { stroke: color("--line"), width: 1 }, values: (_, ticks) => ticks.map((tick) => (tick ? format(tick) : "0")) },
    ],
    series: [{}, ...series.map(([, tone]) => ({ stroke: color(tone), fill: color(tone, "1a"), width: 1.5, points: { size: 3 } }))],
  }, [[], ...series.map(() => [])], element);
  new ResizeObserver(() => chart.setSize({ width: element.clientWidth, height })).observe(element);
  return chart;
}

// draw updates the charts on the page.
export function draw(points) {
  for (const [element, chart] of charts) {
    if (element.isConnected) continue;
    chart.destroy();
    charts.delete(element);
  }
  for (const element of document.querySelectorAll("[data-own]")) {
    const kind = kinds[element.getAttribute("data-own")];
    if (!charts.has(element)) charts.set(element, make(element, kind));
    const times = points.map((point) => Number(point.atMs) / 1000);
    const values = points.map(kind.of);
    charts.get(element).setData([times, ...kind.series.map((_, i) => values.map((value) => value[i]))]);
  }
}

matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => charts.forEach((chart) => chart.redraw(false)));

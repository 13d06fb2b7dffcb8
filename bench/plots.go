package bench

import (
	"fmt"
	"math"
	"strconv"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

// chart is a plot that the report's template draws.
type chart struct {
	Title  string
	X, Y   axis
	Curves []curve
}

// axis maps values to pixel positions, and has a tick at every step. The fields named "from" and
// "to" are the pixel positions of the ends of the axis.
type axis struct {
	Name            string
	low, high, step float64
	from, to        float64
	label           func(float64) string
}

// tick is a mark on an axis.
type tick struct {
	At    int
	Label string
}

func (a axis) at(v float64) int { return int(a.from + (v-a.low)/(a.high-a.low)*(a.to-a.from)) }

// Ticks returns the ticks of the axis, for the template.
func (a axis) Ticks() (all []tick) {
	for i := 0; a.low+float64(i)*a.step <= a.high; i++ {
		v := a.low + float64(i)*a.step
		all = append(all, tick{a.at(v), a.label(v)})
	}
	return all
}

// curve is a named line in a chart.
type curve struct {
	Name   string
	points [][2]float64
	Points string // in the format of an SVG polyline
}

func (c *curve) add(x, y float64) { c.points = append(c.points, [2]float64{x, y}) }

// addLatency adds a latency in nanoseconds, plotted as the base-10 logarithm of its microseconds.
func (c *curve) addLatency(x float64, ns int64) { c.add(x, math.Log10(float64(max(ns, 1))/1e3)) }

// newChart fits the axes to the curves. For an axis whose step is 0, newChart chooses a round
// number as the step.
func newChart(title string, x, y axis, curves ...curve) chart {
	x.from, x.to = 70, 690
	y.from, y.to = 240, 20
	for _, c := range curves {
		for _, p := range c.points {
			x.high = max(x.high, p[0])
			y.high = max(y.high, p[1])
			y.low = min(y.low, math.Floor(p[1]))
		}
	}
	for _, a := range []*axis{&x, &y} {
		if a.step == 0 {
			a.high, a.label = max(a.high, 1), short
			for a.step = math.Pow(10, math.Floor(math.Log10(a.high))); a.high < 4*a.step; {
				a.step /= 2
			}
		}
		a.high = math.Ceil(a.high/a.step+0.01) * a.step
	}
	for i := range curves {
		c := &curves[i]
		for _, p := range c.points {
			c.Points += fmt.Sprintf("%d,%d ", x.at(p[0]), y.at(p[1]))
		}
	}
	return chart{title, x, y, curves}
}

// charts returns the charts for a result.
func (r *Result) charts() []chart {
	charts := []chart{percentileChart(r.Histogram)}
	if len(r.Series) < 2 {
		return charts
	}
	interval := r.Series[1].Start.Seconds()
	rate, p50, p99, longest := curve{}, curve{Name: "p50"}, curve{Name: "p99"}, curve{Name: "max"}
	for _, s := range r.Series {
		length := min(interval, r.DurationS-s.Start.Seconds())
		if length < interval/10 {
			continue // the final interval is too short to give a meaningful rate
		}
		x := s.Start.Seconds() + length/2
		rate.add(x, float64(s.Ops)/length)
		if s.Max > 0 {
			p50.addLatency(x, s.P50)
			p99.addLatency(x, s.P99)
			longest.addLatency(x, s.Max)
		}
	}
	seconds := axis{Name: "seconds"}
	charts = append(charts, newChart("Throughput over time", seconds, axis{Name: "operations per second"}, rate))
	if len(p50.points) > 0 {
		charts = append(charts, newChart("Latency over time", seconds, latencyAxis, p50, p99, longest))
	}
	return charts
}

// latencyAxis is logarithmic. newChart lowers the start of the axis from one second to the power
// of ten just below the lowest latency.
var latencyAxis = axis{Name: "latency", low: 6, step: 1, label: func(power float64) string { return formatMicros(math.Pow(10, power)) }}

// percentileChart plots latency by percentile, on an axis on which 90 %, 99 %, 99.9 % and so on
// are evenly spaced.
func percentileChart(h *hdrhistogram.Histogram) chart {
	latency := curve{}
	for _, b := range h.CumulativeDistributionWithTicks(5) {
		if b.ValueAt > 0 && b.Quantile < 100 {
			latency.addLatency(-math.Log10(1-b.Quantile/100), b.ValueAt)
		}
	}
	return newChart("Latency by percentile", axis{Name: "percentile", step: 1, label: func(nines float64) string {
		return strconv.FormatFloat(100-100*math.Pow(10, -nines), 'f', max(0, int(nines)-2), 64) + " %"
	}}, latencyAxis, latency)
}

func short(v float64) string {
	switch {
	case v >= 1e6:
		return strconv.FormatFloat(v/1e6, 'g', 4, 64) + " M"
	case v >= 1e4:
		return strconv.FormatFloat(v/1e3, 'g', 4, 64) + " k"
	default:
		return strconv.FormatFloat(v, 'g', 4, 64)
	}
}

// microseconds formats a latency in nanoseconds as microseconds.
func microseconds(ns int64) string {
	return strconv.FormatFloat(float64(ns)/float64(time.Microsecond), 'f', 1, 64)
}

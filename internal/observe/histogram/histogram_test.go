package histogram

import (
	"testing"

	"github.com/VictoriaMetrics/metrics"
)

// BenchmarkUpdate compares the cost of updating one of this package's histograms with the cost of
// updating a VictoriaMetrics histogram with vmrange buckets. The values are typical of a node.
func BenchmarkUpdate(b *testing.B) {
	values := [...]float64{40e-6, 70e-6, 300e-6, 1.2e-3, 8e-3, 0.3, 60e-6, 55e-6}
	for name, h := range map[string]interface{ Update(v float64) }{
		"le":      Seconds(metrics.NewSet(), "a"),
		"vmrange": metrics.NewSet().NewHistogram("a"),
	} {
		b.Run(name, func(b *testing.B) {
			for i := 0; b.Loop(); i++ {
				h.Update(values[i%len(values)])
			}
		})
		b.Run(name+"/parallel", func(b *testing.B) {
			b.RunParallel(func(pb *testing.PB) {
				for i := 0; pb.Next(); i++ {
					h.Update(values[i%len(values)])
				}
			})
		})
	}
}

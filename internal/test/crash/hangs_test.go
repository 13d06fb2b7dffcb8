//go:build system || long

package crash

import (
	"strings"
	"time"

	"github.com/quern-io/quern/grains"
	program "github.com/quern-io/quern/serve"
)

// hangerRole is the role of a program that runs the kind Hanger.
const hangerRole = "hanger"

var (
	charge      = grains.Write[int, int]("Hanger", "Charge")
	chargeLater = grains.Write[int, int]("Hanger", "ChargeLater")
)

// hangerMain runs a method that waits forever on the keys that begin with "waits", and computes forever on
// those that begin with "spins".
func hangerMain() {
	program.Main(grains.New("Hanger",
		grains.OnWrite(charge, func(total *int, t *grains.Turn, n int) (int, error) {
			*total += n
			if strings.HasPrefix(t.Key(), "waits") {
				select {}
			}
			for strings.HasPrefix(t.Key(), "spins") {
				*total++
			}
			return *total, nil
		}),
		grains.OnWrite(chargeLater, func(_ *int, t *grains.Turn, n int) (int, error) {
			charge.Send(t, t.Key(), n, grains.After(time.Second))
			return 0, nil
		})))
}

package grains_test

import (
	"strconv"
	"strings"
	"testing"

	"github.com/quern-io/quern/grains"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func TestKeyedRequestIsDecodedOnce(t *testing.T) {
	const names = 1000 // each is an allocation
	r := newRig(t, newStore(), grains.New("List",
		grains.OnWrite(grains.Write[[]string, int]("List", "Add"), func(_ *int, _ *grains.Turn, in []string) (int, error) { return len(in), nil }),
		grains.OnWrite(grains.Write[[]string, int]("List", "Slow"), func(_ *int, _ *grains.SlowTurn, in []string) (int, error) { return len(in), nil }),
	))
	request, calls := "["+strings.Repeat(`"name",`, names-1)+`"name"]`, 0
	for _, method := range []string{"Add", "Slow"} {
		allocations := testing.AllocsPerRun(50, func() {
			calls++
			reply, err := r.raw("List", method, "a", strconv.Itoa(calls), quernv1.Encoding_ENCODING_JSON, request)
			if reply != strconv.Itoa(names) || err != nil {
				t.Fatal(reply, err)
			}
		})
		if allocations > 1.5*names {
			t.Errorf("%s makes %v allocations for %d names", method, allocations, names)
		}
	}
}

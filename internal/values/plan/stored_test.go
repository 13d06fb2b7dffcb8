package plan_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"reflect"
	"testing"

	"github.com/quern-io/quern/internal/values/plan"
)

// TestFits checks that a value fits the type that wrote it, and that no unknown member goes unnoticed.
func TestFits(t *testing.T) {
	t.Parallel()
	eachSeed(t, 2, func(r *rand.Rand) error {
		of := randomStruct(r, 3)
		p, v := plan.Of(of), reflect.New(of)
		for range 5 {
			newMutator(r.Uint64(), false).change(v.Elem(), 4)
		}
		b, _ := p.AppendJSON(nil, v.UnsafePointer())
		if fits, _ := p.Fits(b); !fits && b != nil {
			return fmt.Errorf("%s does not fit %v", b, of)
		}
		for i := range b {
			p.Fits(b[:i]) // must return
			if !bytes.HasPrefix(b[i:], []byte(`{"`)) {
				continue
			}
			wider := fmt.Appendf(nil, `%s{"Stranger":1,%s`, b[:i], b[i+1:])
			if _, certain := p.Fits(wider); certain && p.Unknown(wider) != nil {
				return fmt.Errorf("%s fits %v", wider, of)
			}
		}
		return nil
	})
}

package paging_test

import (
	"testing"
	"unsafe"

	"github.com/quern-io/quern/internal/paging"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func TestABriefPageSharesOnlyItsJSON(t *testing.T) {
	t.Parallel()
	for _, brief := range []bool{false, true} {
		text, binary := `{"a":1}`, []byte{8, 1}
		g := &quernv1.FoundGrain{State: text, BinaryState: binary}
		paging.Detach(&quernv1.KeyServiceFindResponse{Grains: []*quernv1.FoundGrain{g}}, brief)
		clear(binary)
		shared := unsafe.StringData(g.GetState()) == unsafe.StringData(text)
		if shared != brief || g.GetState() != text || string(g.GetBinaryState()) != "\x08\x01" {
			t.Errorf("brief is %t: the grain is %v, and shares its JSON: %t", brief, g, shared)
		}
	}
}

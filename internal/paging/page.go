package paging

import (
	"bytes"
	"strings"
	"unsafe"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// AddCursors gives the grains of a compact page their cursors. It does nothing to any other page.
func AddCursors(page *quernv1.KeyServiceFindResponse, backward bool) {
	of := page.GetFingerprints()
	if of == nil {
		return
	}
	cursors, stamp := Cursors{Store: of.GetStore(), Query: of.GetQuery()}, Stamp{Conditions: of.GetConditions(), Backward: backward}
	const usualCursor = 64
	text := make([]byte, 0, usualCursor*(len(page.GetGrains())+2))
	position := make([]byte, 0, 128)
	for _, g := range page.GetGrains() {
		start := len(text)
		position = append(append(position[:0], g.GetBinaryValue()...), g.GetKey()...)
		text = cursors.AppendStamped(text, position, stamp)
		g.Cursor = unsafe.String(&text[start], len(text)-start) //nolint:gosec // text is only appended to
	}
}

// Detach gives the states of a page memory of their own, in place of the store's. If the page is used only briefly, its JSON stays
// where it is, because nobody can modify a string.
func Detach(page *quernv1.KeyServiceFindResponse, brief bool) {
	size := 0
	for _, g := range page.GetGrains() {
		size += len(g.GetState())
		g.BinaryState = bytes.Clone(g.GetBinaryState())
	}
	if brief {
		return
	}
	var text strings.Builder
	text.Grow(size)
	for _, g := range page.GetGrains() {
		start := text.Len()
		text.WriteString(g.GetState())
		g.State = text.String()[start:]
	}
}

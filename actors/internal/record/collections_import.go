package record

import "slices"

// HasEntries reports whether any of a grain's collections has an entry.
func HasEntries(heads []Head) bool {
	return slices.ContainsFunc(heads, func(h Head) bool { return h.HasStored() })
}

// SameCounts reports whether an import would leave the lengths and sequence numbers of a grain's
// collections as they are. The imported lengths include the entries that are kept for subscribers.
// An import does not lower the sequence number of an empty feed.
func SameCounts(stored, imported []Head) bool {
	for _, h := range stored {
		if h.HasStored() && !slices.ContainsFunc(imported, func(in Head) bool { return in.Collection == h.Collection }) {
			return false
		}
	}
	for _, in := range imported {
		var h Head
		if at := slices.IndexFunc(stored, func(h Head) bool { return h.Collection == in.Collection }); at >= 0 {
			h = stored[at].Stored()
		}
		if h.Len != in.Len || h.Last < in.Last || (h.Last > in.Last && in.Len > 0) {
			return false
		}
	}
	return true
}

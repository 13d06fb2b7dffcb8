package idempotency

const (
	// recordsPerLookup is about how many records a scan reads in the time of one lookup.
	recordsPerLookup = 16
	// firstPage is the size of the first page, for which three lookups pay. A grain that gets fewer calls
	// before it is evicted would never use a filter.
	firstPage = 3 * recordsPerLookup
)

// A ScanPace limits a scan that only builds a filter. Each lookup that the filter would have saved pays for
// some records, so the scan at most doubles the cost of the lookups, however many results a grain has.
// The zero value belongs to a grain that has had no lookup.
type ScanPace struct {
	credit int // the records that have been paid for, but not read
	read   int // the records that have been read
}

// LookedUp notes a lookup.
func (p *ScanPace) LookedUp() { p.credit += recordsPerLookup }

// Due reports whether the next page has been paid for. Starting a page has a cost of its own, so the pages
// double until they have the given size.
func (p *ScanPace) Due(fullPage int) bool { return p.credit >= min(max(firstPage, p.read), fullPage) }

// Limit returns the number of records that the next page may have, which is positive.
func (p *ScanPace) Limit() int { return max(1, p.credit) }

// Read notes the records of a page.
func (p *ScanPace) Read(records int) {
	p.credit = max(0, p.credit-records)
	p.read += records
}

package query

import (
	"cmp"
	"time"
)

// Cost describes one query; see quernv1.IndexActivity.
type Cost struct {
	// Kind is the stored name.
	Kind, Index, Operation string
	Took                   time.Duration
	Entries                int64
	Results                int
}

// measure reports a query that has just ended.
func (s *Scanner) measure(began time.Time, c *Cost) {
	if s.Measure != nil {
		c.Index = cmp.Or(c.Index, "$key")
		c.Took = time.Since(began)
		s.Measure(*c)
	}
}

package workflow

import "testing"

func TestCacheIsBounded(t *testing.T) {
	t.Parallel()
	var c cache
	third := func() *execution { return &execution{weight: maxCacheWeight / 3} }
	kept := third()
	first, second := c.put(t.Context(), third()), c.put(t.Context(), kept)
	last := c.put(t.Context(), third())
	if c.take(first) != nil || c.take(second) != kept || c.take(second) != nil {
		t.Error("the oldest execution must be gone, and the second must be there once")
	}
	huge := c.put(t.Context(), &execution{weight: 2 * maxCacheWeight})
	if c.take(last) != nil || c.take(huge) == nil || c.weight != 0 {
		t.Errorf("a huge execution must replace all others; the empty cache weighs %d", c.weight)
	}
}

package postgres

import (
	"errors"
	"strings"
	"testing"
)

func TestOnlyAProvenLossIsCalledOne(t *testing.T) {
	t.Parallel()
	for reason, proven := range map[string]bool{
		lostInstance: false, lostAsynchronous: false, lostDoubt: false, lostBeats: true, lostCommit: true, lostTimeline: true,
	} {
		err := new(Store).objection(&verdict{lost: reason})
		says := func(words string) bool { return strings.Contains(err.Error(), words) }
		if !errors.Is(err, ErrBackwards) || says("reverted") != proven || says("missing commits") != proven || says("cannot verify") == proven {
			t.Errorf("got %v", err)
		}
	}
}

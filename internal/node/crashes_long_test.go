//go:build long

package node_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"
)

func TestClusterServesBesideAMessageThatExits(t *testing.T) {
	t.Parallel()
	inSupervised(t, false, func(s *supervised) {
		s.lay(elsewhere, "fatal")
		const seconds = 600
		served := 0
		for range seconds {
			ctx, cancel := context.WithTimeout(s.Context(), time.Second/2)
			var err error
			for _, key := range keyOfEachShard {
				_, failed := readMine.Call(ctx, s.live(), key, 0)
				err = errors.Join(err, failed)
			}
			if err == nil {
				served++
			}
			<-ctx.Done()
			cancel()
			s.pass(time.Second / 2)
		}
		s.Logf("all shards were served in %d of %d seconds, and %d processes ended", served, seconds, s.deaths.Load())
		if found := problemsOf(s.T, s.live().Node); served < seconds*9/10 || !strings.Contains(found, "Mine/Detonate on Mine/culprit is a suspect") {
			s.Errorf("that is too little, or the findings do not name the message: %s", found)
		}
	})
}

func TestLostLeasesAreNoCrashLoop(t *testing.T) {
	t.Parallel()
	inSupervised(t, false, func(s *supervised) {
		for _, key := range keyOfEachShard {
			s.lay(key, "harmless")
		}
		for i := range 12 {
			s.pause(s.nodes[i%3].Load())
			s.pass(15 * time.Second)
		}
		if found := problemsOf(s.T, s.live().Node); strings.Contains(found, "crash") || strings.Contains(found, "suspect") {
			s.Error(found)
		}
	})
}

package command

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"os"
	"slices"
	"strings"

	"github.com/quern-io/quern/internal/command/serving"
)

// afresh is the answer that deletes the data. It is a whole word, so that no stray input does that.
const afresh = "afresh"

// lastReport returns the report of the last started program, which is empty if that has written none.
func (s *devSession) lastReport() (r serving.DevReport) {
	text, err := os.ReadFile(s.reportFile)
	if err != nil || json.Unmarshal(text, &r) != nil {
		return serving.DevReport{}
	}
	return r
}

// offerAfresh offers to delete the data directory, and the given generated files, which record the kinds
// of an earlier version. The offer holds until the next build.
func (s *devSession) offerAfresh(ctx context.Context, generated ...string) {
	s.obstacles = generated
	if data := s.lastReport().Data; data != "" {
		s.obstacles = append(s.obstacles, data)
	}
	s.say("if you do not need the data, type %q and press Enter, which deletes %s", afresh, strings.Join(s.obstacles, " and "))
	if s.answers != nil {
		return
	}
	// The input is not read before an offer, because a background job that reads the terminal is stopped.
	answers := make(chan string)
	s.answers = answers
	go func() { // a read cannot be interrupted, so this goroutine may last until the process exits
		for lines := bufio.NewScanner(s.app.stdin); lines.Scan(); {
			select {
			case answers <- strings.TrimSpace(lines.Text()):
			case <-ctx.Done():
				return
			}
		}
	}()
}

// answer handles a line of input, and reports whether it has accepted the offer.
func (s *devSession) answer(line string) bool {
	if len(s.obstacles) == 0 {
		return false
	}
	if line != afresh {
		s.say("nothing was deleted; type %q, or change the program", afresh)
		return false
	}
	s.running.stop()
	data := s.lastReport().Data
	if pid, ok := serving.RunningIn(data); ok && data != "" {
		s.say("nothing was deleted, because the process %d serves %s; stop it, and type %q again", pid, data, afresh)
		return false
	}
	var err error
	for _, path := range s.obstacles {
		err = errors.Join(err, os.RemoveAll(path))
	}
	if err != nil {
		s.say("%v", err)
	}
	return true
}

// obstaclesAreGone reports whether the user has deleted the paths of the offer in another way.
func (s *devSession) obstaclesAreGone() bool {
	exists := func(path string) bool { return stampOf(path) != fileStamp{} }
	return len(s.obstacles) > 0 && !slices.ContainsFunc(s.obstacles, exists)
}

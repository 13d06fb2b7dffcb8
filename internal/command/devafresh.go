package command

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/quern-io/quern/internal/command/serving"
)

// afresh is the answer that sets the data aside. It is a whole word, so that no stray input does that.
const afresh = "afresh"

// lastReport returns the report of the last started program, which is empty if that has written none.
func (s *devSession) lastReport() (r serving.DevReport) {
	text, err := os.ReadFile(s.reportFile)
	if err != nil || json.Unmarshal(text, &r) != nil {
		return serving.DevReport{}
	}
	return r
}

// offerAfresh offers to set the data directory aside, and to delete the given generated files, which record the kinds
// of an earlier version. The offer holds until the next build.
func (s *devSession) offerAfresh(ctx context.Context, generated ...string) {
	s.obstacles = generated
	var effects []string
	for _, path := range generated {
		effects = append(effects, "deletes "+path)
	}
	if data := s.lastReport().Data; data != "" {
		effects = append(effects, "sets "+data+" aside")
		s.obstacles = append(s.obstacles, data)
	}
	s.say("if you do not need the data, type %q and press Enter, which %s", afresh, strings.Join(effects, " and "))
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
		s.say("nothing was changed; type %q, or change the program", afresh)
		return false
	}
	s.running.stop()
	data := s.lastReport().Data
	if pid, ok := serving.RunningIn(data); ok && data != "" {
		s.say("nothing was changed, because the process %d serves %s; stop it, and type %q again", pid, data, afresh)
		return false
	}
	for _, path := range slices.Backward(s.obstacles) { // the generated files must stay if the data does
		remove := os.Remove
		if path == data {
			remove = s.setAside
		}
		if err := remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			s.say("cannot start afresh: %v", err)
			return false
		}
	}
	return true
}

// setAside renames a data directory, because it may hold named backups and the user's own files.
func (s *devSession) setAside(data string) error {
	var aside string
	for n := 1; ; n++ {
		aside = fmt.Sprintf("%s.old-%d", data, n)
		if _, err := os.Lstat(aside); err != nil {
			break
		}
	}
	if err := os.Rename(data, aside); err != nil {
		return err
	}
	s.say("the old data and its backups are in %s; delete that directory when you no longer need it", aside)
	ignore := filepath.Join(aside, ".gitignore") // the project's own file may name only the data directory
	if _, err := os.Lstat(ignore); err == nil {
		return nil
	}
	return os.WriteFile(ignore, []byte("*\n"), 0o600)
}

// obstaclesAreGone reports whether the user has deleted the paths of the offer in another way.
func (s *devSession) obstaclesAreGone() bool {
	exists := func(path string) bool { return stampOf(path) != fileStamp{} }
	return len(s.obstacles) > 0 && !slices.ContainsFunc(s.obstacles, exists)
}

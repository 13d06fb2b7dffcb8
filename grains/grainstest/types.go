package grainstest

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/hidden"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/text/textfile"
	"github.com/quern-io/quern/internal/values/shape"
)

// CheckTypes fails the test if the kinds would misread or lose data that their earlier versions have
// stored. It compares the types as a starting node does, but takes the earlier types from a file that you
// commit, and assumes that all of them have data. Pass all kinds of the program.
//
// The test also fails if the file lacks the current types. To create the file or to add them, run the
// test with QUERN_TYPES=record. To add types that fail the check, use QUERN_TYPES=accept. An upgrade of Quern
// alone does not fail the test.
func CheckTypes(tb testing.TB, file string, kinds ...*grains.Kind) {
	tb.Helper()
	if err := checkTypes(tb, file, kinds, os.Getenv("QUERN_TYPES")); err != nil {
		tb.Errorf("grainstest: %s: %v", file, err)
	}
}

func checkTypes(tb testing.TB, file string, kinds []*grains.Kind, mode string) error {
	tb.Helper()
	engines, err := hidden.Of[grains.Kind]().Engines(kinds)
	if err != nil {
		return err
	}
	history, err := readHistory(file)
	if err != nil {
		return err
	}
	program := kind.Shapes(engines)
	var wrong error
	var absent []string // the kinds that a new record excuses, because they are accepted or have long been gone
	for _, name := range history.Missing(program) {
		renamed := history.CheckMissing(program, name)
		wrong = errors.Join(wrong, renamed)
		if renamed != nil || !slices.ContainsFunc(program, func(k shape.Kind) bool { return !history.Predates(k) }) {
			absent = append(absent, shape.DroppedKind(name))
		}
	}
	writes := mode == "record" || mode == "accept"
	var added shape.History
	for _, k := range program {
		stored := func(v *shape.Value) bool { return !k.Converts(v) }
		moved := history.CheckMoved(k, stored)
		switch {
		case !history.HasOwn(k) || moved != nil:
			addressed := func(string) bool { return true }
			conflicts := errors.Join(history.Check(k, stored), history.CheckRevived(k, stored), history.CheckAlias(k, addressed), moved)
			k.Accepted = conflicts != nil
			wrong = errors.Join(wrong, conflicts)
		case history.Has(k) && !history.Predates(k) && history.HasGoNames(k):
			continue
		case !writes:
			tb.Logf("grainstest: %s lacks some details of %s that this release of Quern records; to check them too, run the test with QUERN_TYPES=record", file, k.Name)
			continue
		}
		k.Dropped = append(k.Dropped, absent...)
		added = append(added, k)
	}
	switch {
	case wrong != nil && mode != "accept":
		return fmt.Errorf("the types would misread or lose stored data:\n%w\nif no store has such data, run the test with QUERN_TYPES=accept", wrong)
	case len(added) == 0:
		return nil
	case !writes:
		return fmt.Errorf("the file lacks the current types of %s; run the test with QUERN_TYPES=record, and commit the file", added[0].Name)
	}
	text, err := json.MarshalIndent(append(history, added...), "", "\t")
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o750); err != nil {
		return err
	}
	return os.WriteFile(file, append(text, '\n'), 0o600)
}

// readHistory reads a file of shapes, which need not exist.
func readHistory(file string) (history shape.History, _ error) {
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err == nil {
		text, err = textfile.UTF8(text)
	}
	if err == nil {
		err = json.Unmarshal(text, &history)
	}
	return history, err
}

package grainstest

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/shape"
)

// CheckTypes fails the test if the kinds would misread or lose data that their earlier versions have
// stored. It makes the same check as a starting node, but takes the earlier types from a file that you
// commit, and assumes that all of them have data. Pass all kinds of the program.
//
// The test also fails if the file lacks the current types. To create the file or to add them, run the
// test with QUERN_TYPES=record. To add types that fail the check, use QUERN_TYPES=accept.
func CheckTypes(tb testing.TB, file string, kinds ...*grains.Kind) {
	tb.Helper()
	if err := checkTypes(file, kinds, os.Getenv("QUERN_TYPES")); err != nil {
		tb.Errorf("grainstest: %s: %v", file, err)
	}
}

func checkTypes(file string, kinds []*grains.Kind, mode string) error {
	engines, err := grains.Engines(kinds)
	if err != nil {
		return err
	}
	var history, added shape.History
	text, err := os.ReadFile(file)
	if err == nil {
		err = json.Unmarshal(text, &history)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	var wrong error
	for _, k := range kind.Shapes(engines) {
		if !history.Has(k) {
			added = append(added, k)
			wrong = errors.Join(wrong, history.Check(k, func(v *shape.Value) bool { return !k.Converts(v) }))
		}
	}
	switch {
	case len(added) == 0:
		return nil
	case mode == "accept":
	case wrong != nil:
		return fmt.Errorf("the types would misread or lose stored data:\n%w\nif no store has such data, run the test with QUERN_TYPES=accept", wrong)
	case mode != "record":
		return fmt.Errorf("the file lacks the current types of %s; run the test with QUERN_TYPES=record, and commit the file", added[0].Name)
	}
	if text, err = json.MarshalIndent(append(history, added...), "", "\t"); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o750); err != nil {
		return err
	}
	return os.WriteFile(file, append(text, '\n'), 0o600)
}

package keyfile_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/transfer/keyfile"
	"github.com/quern-io/quern/internal/values/jsonvalue"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// exportedLines returns the lines of an export that has every type of record.
func exportedLines(t *testing.T) (lines []string) {
	t.Helper()
	r := rand.New(rand.NewPCG(seeds.One(t), 1))
	for range 100 {
		for _, kind := range []string{"counter", "map", "lock", "Account", "transaction"} {
			lines = append(lines, keyLine(t, kind, record(t, r, kind)))
		}
	}
	ranks := &quernv1.KeyCollection{Name: "ranks", KeyType: "int", Entries: []*quernv1.KeyEntry{{Key: "3", Value: []byte{0xff}, Type: 7, Version: 2}}}
	feed := &quernv1.KeyCollection{Name: "lines", Last: 8, Needed: 8, Trimmed: 7, Len: 1, Entries: []*quernv1.KeyEntry{{Key: "8", Value: []byte("5"), Version: 1}}}
	return append(lines,
		keyLine(t, "Box", &quernv1.KeyRecord{Key: "k", More: true, Collections: []*quernv1.KeyCollection{ranks}}),
		keyLine(t, "Box", &quernv1.KeyRecord{Key: "k", Part: 1, Collections: []*quernv1.KeyCollection{{Name: "ranks", KeyType: "int", Len: 1}, feed}}))
}

func keyLine(t *testing.T, kind string, k *quernv1.KeyRecord) string {
	t.Helper()
	line, err := keyfile.AppendKey(nil, kind, k)
	if err != nil {
		t.Fatal(err)
	}
	return string(line)
}

// TestEveryIntegerMayBeAFloat rewrites each integer that a float can hold, whether or not it is quoted.
func TestEveryIntegerMayBeAFloat(t *testing.T) {
	t.Parallel()
	lines := exportedLines(t)
	file := `{"quern_export":2,"epoch":"7","time":1798000000123}` + "\n" + strings.Join(lines, "") + fmt.Sprintf(`{"quern_export":"end","keys":%d}`, len(lines)-1)
	integer := regexp.MustCompile(`":"?(-?\d{1,15})"?([,}])`)
	for _, suffix := range []string{".0", ".000", "e0", ".0E+00"} {
		r, err := keyfile.NewReader(strings.NewReader(integer.ReplaceAllString(file, `":${1}`+suffix+"${2}")))
		if err != nil {
			t.Fatal(err)
		}
		for _, want := range lines {
			k := new(quernv1.KeyRecord)
			kind, _, err := r.Read(k)
			if err != nil {
				t.Fatalf("with the suffix %s: %v", suffix, err)
			}
			// The reader passes a kind's own JSON on as it is written.
			if got := keyLine(t, kind, k); !bytes.Equal(jsonvalue.Canonical([]byte(got)), jsonvalue.Canonical([]byte(want))) {
				t.Fatalf("with the suffix %s:\ngot  %swant %s", suffix, got, want)
			}
		}
		if _, _, err := r.Read(new(quernv1.KeyRecord)); !errors.Is(err, io.EOF) {
			t.Errorf("with the suffix %s, the file ends with %v", suffix, err)
		}
	}
}

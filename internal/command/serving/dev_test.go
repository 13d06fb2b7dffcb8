package serving

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
)

func TestUnderDevAProgramReportsDataThatIsInTheWay(t *testing.T) {
	clearEnv(t)
	data, file := t.TempDir(), filepath.Join(t.TempDir(), "report")
	t.Setenv(DevVariable, file)
	for _, name := range []grains.Name{"Poll", "Article"} {
		add := grains.Write[int, int](name, "Add")
		k := &Command{
			Kinds: []*grains.Kind{grains.New(name, grains.OnWrite(add, func(n *int, _ *grains.Turn, more int) (int, error) {
				*n += more
				return *n, nil
			}))},
			Start: func(ctx context.Context, n *quern.Node) (http.Handler, error) {
				_, err := add.Call(ctx, n, "a", 1)
				return nil, errors.Join(err, errors.New("enough"))
			},
		}
		var out strings.Builder
		Run(t.Context(), k, []string{"app", "--data", data, "--shards=1", "--listen=127.0.0.1:0", "--http=127.0.0.1:0"}, &out, &out)
		var got DevReport
		text, _ := os.ReadFile(file)
		if err := json.Unmarshal(text, &got); err != nil || got != (DevReport{data, name == "Article"}) || !orZero(k.Continuous) {
			t.Errorf("%s: got %+v, %v:\n%s", name, got, err, &out)
		}
	}
}

func TestDevLeavesOtherStoresAndOwnBackupsAlone(t *testing.T) {
	t.Setenv(DevVariable, "unused")
	for _, k := range []*Command{{Store: quern.StoreMemory}, {Consul: "127.0.0.1:1"}, {BackupDir: "mine"}} {
		k.keepDevHistory()
		if k.Continuous != nil {
			t.Errorf("got %+v", k)
		}
	}
}

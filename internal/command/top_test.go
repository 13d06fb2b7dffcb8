package command

import (
	"bytes"
	"context"
	"errors"
	"regexp"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/quern-io/quern"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestTop checks that top shows problems and hot keys, and escapes control characters in the keys.
func TestTop(t *testing.T) {
	t.Parallel()
	n, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Shards: 8, Node: "n1", Listen: "127.0.0.1:0"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = n.Close(context.Background()) })
	for range 50 {
		_, added := n.Counter("written\x1b[2J").Add(t.Context(), 1)
		_, read := n.Counter("looked-at").Get(t.Context())
		if err := errors.Join(added, read); err != nil {
			t.Fatal(err)
		}
	}
	if err := n.PauseGrains(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, test := range []struct{ flag, has, lacks string }{
		{"--lines=5", `(?s)non-urgent problems: 1.*n1: all messages.*quern grain resume.*8 of 8 shards.*looked-at +counter`, "\x1b"},
		{"--writes", `\$'written\\x1b\[2J' +counter`, "looked-at"},
		{"--lines=1", `operations per second`, "p50 -"},
		{"--json", `^{"well":false,"findings":\[{"urgent":false,"alert":"QuernGrainsPaused"`, "null"},
	} {
		var stdout, stderr bytes.Buffer
		code := Run(t.Context(), []string{"top", "--addr", n.GRPCAddr(), test.flag}, &stdout, &stderr)
		if out := stdout.String(); code != 0 || !regexp.MustCompile(test.has).MatchString(out) || strings.Contains(out, test.lacks) {
			t.Errorf("%s: %d\n%s%s", test.flag, code, out, stderr.String())
		}
	}
}

func TestTopCheck(t *testing.T) {
	f := newFake()
	f.activity = new(quernv1.MaintenanceServiceActivityResponse)
	if got := f.try(t, "top", "--check"); got.code != exitDone {
		t.Errorf("all is well: %v", got)
	}
	if err := protojson.Unmarshal([]byte(`{"findings":[{"urgent":true,"what":"n2 is down"}]}`), f.activity); err != nil {
		t.Fatal(err)
	}
	for args, code := range map[string]int{"top": exitDone, "top --check": exitFailed, "top --check --json": exitFailed} {
		if got := f.try(t, strings.Fields(args)...); got.code != code || !strings.Contains(got.stdout, "n2 is down") {
			t.Errorf("%s: %v", args, got)
		}
	}
}

// TestTopCountsUnlistedGrains checks that if top cannot list all grains with failed messages, the
// output reports how many grains were left out.
func TestTopCountsUnlistedGrains(t *testing.T) {
	t.Parallel()
	var out bytes.Buffer
	answer := &quernv1.MaintenanceServiceActivityResponse{TroubledGrains: 300, Troubles: []*quernv1.MessageTrouble{{Key: "a"}, {Key: "b"}, {Key: "c"}}}
	new(topCommand).resultOf(answer).write(&out, 2)
	if !strings.Contains(out.String(), "the latest 2 of 300 grains") {
		t.Error(out.String())
	}
}

package command

import (
	"context"
	"io"
	"strings"
	"testing"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func TestListCommands(t *testing.T) {
	try := onNode(t)
	try("", "counter", "set", "page:2", "17")
	try("", "counter", "set", "page:1", "-1")
	try("", "counter", "set", "other", "5")
	try("two\nlines", "map", "put", "page:1", "-")
	try("", "lock", "acquire", "page:1", "--owner", "ann", "--ttl", "1h")
	for _, tt := range []struct{ args, stdout string }{
		{"counter list --prefix page:", "page:1\t-1\npage:2\t17\n"},
		{"counter list --keys-only", "other\npage:1\npage:2\n"},
		{"counter list --keys-only --json --prefix o", "{\"key\":\"other\"}\n"},
		{"counter list --json --prefix page:2", `{"key":"page:2","value":17,"applied":0,"text":"17","applied_text":"0","ttl_ms":0}` + "\n"},
		{"counter list --prefix none", ""},
		{"map list", "page:1\ttwo\uFFFDlines\n"},
		{"lock list", "page:1\tann\n"},
	} {
		if r := try("", strings.Fields(tt.args)...); r.code != 0 || r.stdout != tt.stdout || r.stderr != "" {
			t.Errorf("%s: %+v, want %q", tt.args, r, tt.stdout)
		}
	}
	for _, tt := range []struct{ args, stdout string }{
		{"counter clear page: --dry-run", "2\n"},
		{"counter clear page: --json", `{"prefix":"page:","keys":2,"dry_run":false}` + "\n"},
		{"counter clear page:", "0\n"},
		{"counter list --keys-only", "other\n"},
		{"map clear page:1", "1\n"},
		{"map list", ""},
	} {
		if r := try("", strings.Fields(tt.args)...); r.code != 0 || r.stdout != tt.stdout || r.stderr != "" {
			t.Errorf("%s: %+v, want %q", tt.args, r, tt.stdout)
		}
	}
	if r := try("", "counter", "clear", ""); r.code != 2 {
		t.Errorf("without a prefix: %+v", r)
	}
	if r := try("", "grain", "list", "Nobody"); r.code != 1 || !strings.Contains(r.stderr, "UNKNOWN_KIND") {
		t.Errorf("a kind that is not there: %+v", r)
	}
}

// TestClearThatIsCutShort checks that a clear command that fails halfway reports how many keys
// were removed, instead of claiming that nothing was done.
func TestClearThatIsCutShort(t *testing.T) {
	t.Parallel()
	var stderr strings.Builder
	a := &app{stdout: io.Discard, stderr: &stderr, out: &output{Writer: io.Discard}}
	a.dial = func(context.Context, string, client.Options) (connection, error) { return halfGone{}, nil }
	if code := a.fail(a.execute(t.Context(), []string{"counter", "clear", "p"}), false); code != exitUnknown || !strings.Contains(stderr.String(), "removed 1 keys") {
		t.Errorf("%d: %s", code, stderr.String())
	}
}

// halfGone is a node that can remove only one of its two keys.
type halfGone struct{ connection }

func (halfGone) Close() error { return nil }

func (halfGone) ListKeys(context.Context, *quernv1.KeyServiceListRequest) (*quernv1.KeyServiceListResponse, error) {
	return &quernv1.KeyServiceListResponse{Keys: []*quernv1.ListedKey{{Key: "p1"}, {Key: "p2"}}}, nil
}

func (halfGone) Invoke(_ context.Context, op *handles.Operation) error {
	if op.Key == "p1" {
		return failure.New(failure.Unreachable, "gone")
	}
	return nil
}

func (h halfGone) InvokeAll(ctx context.Context, ops []*handles.Operation) {
	for _, op := range ops {
		op.Err = h.Invoke(ctx, op)
	}
}

// TestClearWithoutTheRightToThePrefix uses a node that denies the listing for a removal, as it does if the user may
// write only some keys with the prefix.
func TestClearWithoutTheRightToThePrefix(t *testing.T) {
	t.Parallel()
	var stdout, stderr strings.Builder
	node := new(someKeysAllowed)
	a := &app{stdout: &stdout, stderr: &stderr, out: &output{Writer: &stdout}}
	a.dial = func(context.Context, string, client.Options) (connection, error) { return node, nil }
	if err := a.execute(t.Context(), []string{"counter", "clear", "p"}); err != nil || stdout.String() != "1\n" || node.denied != 1 {
		t.Errorf("after %d denied listings, the command printed %q, and returned %v", node.denied, stdout.String(), err)
	}
}

// someKeysAllowed is a node with one key, which the user may remove.
type someKeysAllowed struct {
	halfGone

	denied int
}

func (n *someKeysAllowed) ListKeys(_ context.Context, in *quernv1.KeyServiceListRequest) (*quernv1.KeyServiceListResponse, error) {
	if in.GetClearing() {
		n.denied++
		return nil, failure.New(failure.Denied, "write")
	}
	return &quernv1.KeyServiceListResponse{Keys: []*quernv1.ListedKey{{Key: "p2"}}}, nil
}

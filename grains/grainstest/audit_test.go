package grainstest_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
)

func TestEveryWorldAuditsItsKinds(t *testing.T) {
	t.Parallel()
	audit := func(ctx context.Context, to handles.Invoker) error {
		_, err := postmark.Call(ctx, to, "a", 0)
		return fmt.Errorf("the audit has read the postmark: %t", err == nil)
	}
	for name, open := range map[string]func(testing.TB, ...*grains.Kind) *grainstest.World{
		"New": grainstest.New, "Production": grainstest.Production, "Strict": grainstest.Strict,
	} {
		v := new(verdicts)
		t.Run(name, func(t *testing.T) {
			v.TB = t
			open(v, mailboxes().Audit(audit))
		})
		if !strings.Contains(v.errors, "Mailbox: the audit has read the postmark: true") {
			t.Errorf("%s: got %q", name, v.errors)
		}
	}
}

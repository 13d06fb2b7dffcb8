package failure_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/hidden"
)

func TestAStatusBelongsToTheName(t *testing.T) {
	t.Parallel()
	const unpaid = failure.Refusal("UNPAID")
	for range 2 {
		if got := unpaid.Status(402); got != unpaid {
			t.Errorf("Status returned %q", got)
		}
	}
	if got := hidden.Of[failure.Error]().Restore(unpaid, "", nil).Refusal().HTTP(); got != 402 {
		t.Errorf("a stored refusal has the status %d", got)
	}
	if got := failure.Refusal("PLAIN").HTTP(); got != 400 {
		t.Errorf("the default is %d", got)
	}
}

func TestInvalidStatuses(t *testing.T) {
	t.Parallel()
	declare := func(r failure.Refusal, status int) (problem string) {
		defer func() { problem = fmt.Sprint(recover()) }()
		_ = r.Status(status)
		return ""
	}
	for _, status := range []int{-1, 0, 200, 204, 302, 401, 407, 408, 421, 425, 429, 499, 500, 503} {
		if got := declare("ODD", status); !strings.Contains(got, fmt.Sprint("ODD cannot have the HTTP status ", status)) {
			t.Errorf("%d: got %s", status, got)
		}
	}
	if got := declare("", 404); !strings.Contains(got, "no name") {
		t.Errorf("without a name: got %s", got)
	}
	gone := failure.Refusal("GONE").Status(410)
	if got := declare(gone, 404); !strings.Contains(got, "two HTTP statuses: 410 and 404") || gone.HTTP() != 410 {
		t.Errorf("a second status: got %s, and the status %d", got, gone.HTTP())
	}
}

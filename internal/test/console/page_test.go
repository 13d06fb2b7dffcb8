//go:build long

package console

import (
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/browser"
)

// This is the timeout for events that take only seconds on an idle machine.
const patience = 2 * time.Minute

type object = map[string]any

// A page is a browser that shows the console.
type page struct{ *browser.Browser }

func newPage(t *testing.T) *page {
	t.Helper()
	return &page{browser.New(t)}
}

// choose selects an option in the list with the given name.
func (b *page) choose(name, option string) {
	b.Helper()
	b.Shows("select[name="+name+"]", option)
	b.Run(`(name, option) => {
		const list = document.querySelector("select[name=" + name + "]");
		list.value = option;
		list.dispatchEvent(new Event("input", { bubbles: true }));
	}`, name, option)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

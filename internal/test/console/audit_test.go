//go:build long

package console

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/browser"
	"github.com/quern-io/quern/internal/test/rig/figure"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

var pictures = flag.String("pictures", "", "folder for pictures of the console")

var surveyDir = flag.String("survey", "", "folder for pictures of every audited view, at three widths and in both color schemes")

var (
	laptop = browser.Screen{Width: 1280, Height: 800, Scheme: "light"}
	tablet = browser.Screen{Width: 800, Height: 800, Scheme: "light"}
)

const mostWork = 200 * time.Millisecond

// audit runs the checks that every view must pass. The checks apply to the view that the browser
// currently shows.
func (b *page) audit(view string) {
	b.Helper()
	if n := b.Run(`() => document.querySelectorAll("main img, main script, main b").length`); n != "0" {
		b.Errorf("%s: text has become %s elements", view, n)
	}
	b.auditWords(view, laptop)
	b.auditWords(view, tablet)
	b.auditWork(view)
	b.auditTabs(view)
	b.auditAccessibility(view)
}

// auditWords checks that the tables fit on a screen without breaking a word or a date across lines.
// On a narrow screen, a list of grains with long texts may scroll instead.
func (b *page) auditWords(view string, s browser.Screen) {
	b.Helper()
	b.SetScreen(s)
	defer b.SetScreen(browser.Desktop)
	if broken := b.Run(`() => [...document.querySelectorAll("section > table")].flatMap((table) => {
		const mayScroll = table.matches("#grains:has(.cut)") && innerWidth < 1024;
		const broken = !mayScroll && table.parentNode.scrollWidth > table.parentNode.clientWidth ? ["(the table is too wide)"] : [];
		for (const cut of table.querySelectorAll("#grains .cut > *")) {
			if (cut.scrollWidth > cut.clientWidth && cut.clientWidth < 80) broken.push("(a text is cut to a few letters)");
		}
		const texts = document.createTreeWalker(table, NodeFilter.SHOW_TEXT), range = new Range();
		for (let text; (text = texts.nextNode()); ) {
			for (const word of text.data.matchAll(/(?<!\S)\w{2,24}(?!\S)/g)) {
				range.setStart(text, word.index);
				range.setEnd(text, word.index + word[0].length);
				if (new Set([...range.getClientRects()].map((box) => box.top)).size > 1) broken.push(word[0]);
			}
		}
		for (const date of table.querySelectorAll("time")) {
			if (date.getClientRects().length > 1) broken.push(date.innerText);
		}
		return broken;
	}).join(" ")`); broken != "" {
		b.Errorf("%s, %v: these words are broken across lines: %s", view, s, broken)
	}
}

// auditWork measures the CPU time to render the view from scratch. The result is the minimum of
// several attempts, because an attempt may also include the time to handle responses that happen
// to arrive during that attempt.
func (b *page) auditWork(view string) {
	b.Helper()
	least, tries := time.Hour, 1
	if figure.Measuring() {
		tries = 5
	}
	for try := 0; try < tries && least > mostWork; try++ {
		before := b.Worked()
		b.Run(`() => { document.getElementById("view").replaceChildren(); dispatchEvent(new Event("hashchange")); }`)
		b.Run(`async () => { while (document.querySelector("main").textContent.includes("Searching …")) await new Promise(requestAnimationFrame); }`)
		b.Drawn()
		least = min(least, b.Worked()-before)
	}
	b.Logf("%s: %v of work", view, least.Round(time.Millisecond))
	figure.Within(b, "render", least, mostWork)
}

// auditTabs presses Tab to step through the first controls of the page. Each press must move the
// focus to the next control, which must show a focus outline.
func (b *page) auditTabs(view string) {
	b.Helper()
	b.Run(`() => {
		const controls = () => [...document.querySelectorAll("a, button:enabled, input, select, textarea, pre, summary")]
			.filter((control) => control.checkVisibility({ visibilityProperty: true }));
		controls()[0].focus();
		window.onkeydown = () => (window.expected = controls()[controls().indexOf(document.activeElement) + 1]);
	}`)
	for range 20 {
		b.Press(browser.TabKey)
		switch got := b.Run(`() => !expected?.isConnected ? "end" :
			expected === document.activeElement && getComputedStyle(expected).outlineStyle !== "none" ? "" : expected.outerHTML`); got {
		case "":
		case "end":
			return
		default:
			b.Errorf("%s: Tab does not lead to %s", view, got)
		}
	}
}

func (b *page) auditAccessibility(view string) {
	b.Helper()
	if b.Run(`() => typeof axe`) == "undefined" {
		axe, err := os.ReadFile(filepath.Join(nodeproc.Tools(), "axe", "axe.min.js"))
		if err != nil {
			testservice.Lacking(b.T, "axe-core", "make chromium fetches it, with npm")
		}
		b.Call("Runtime.evaluate", object{"expression": string(axe)})
	}
	b.survey(view)
	for _, s := range []browser.Screen{browser.Phone, browser.Desktop} {
		b.SetScreen(s)
		if found := b.Run(`async () => (await axe.run({ preload: false, resultTypes: ["violations"] })).violations.map((v) => v.help + ": " + v.nodes[0].html).join("\n")`); found != "" {
			b.Errorf("%s, %v: %s", view, s, found)
		}
		if b.Run(`() => document.documentElement.scrollWidth > innerWidth`) != "false" {
			b.Errorf("%s is wider than %v", view, s)
		}
	}
}

// picture saves a screenshot of the current view if the -pictures flag is set.
func (b *page) picture(name string, s browser.Screen) {
	b.Helper()
	if *pictures == "" {
		return
	}
	b.SetScreen(s)
	b.Run(`() => { document.activeElement.blur(); scrollTo(0, 0); }`)
	b.SavePicture(filepath.Join(*pictures, name+".png"))
	b.SetScreen(browser.Desktop)
}

// survey saves screenshots of the current view if the -survey flag is set.
func (b *page) survey(view string) {
	b.Helper()
	if *surveyDir == "" {
		return
	}
	for _, width := range []int{browser.Phone.Width, tablet.Width, laptop.Width} {
		for _, scheme := range []string{"light", "dark"} {
			b.SetScreen(browser.Screen{Width: width, Height: 900, Scheme: scheme})
			b.SavePicture(filepath.Join(*surveyDir, fmt.Sprintf("%s-%d-%s.png", view, width, scheme)))
		}
	}
}

// BenchmarkLimits checks the CPU time in which each view renders.
func BenchmarkLimits(b *testing.B) {
	figure.Measure(b, "TestOverview", "TestBackupLine", "TestThousandNodes", "TestSupportQuestion", "TestConditions",
		"TestIndexNotReady", "TestListRights", "TestHistoryPage", "TestKeyPages", "TestCollectionPages", "TestRights",
		"TestKeyLists", "TestKindsPage", "TestStuckMessagesPage", "TestBackgroundPages", "TestTimeline", "TestApplication", "TestQueuePages",
		"TestSigningIn", "TestStoppingNodes", "TestFindingEntries", "TestStoredDataIsVisible")
}

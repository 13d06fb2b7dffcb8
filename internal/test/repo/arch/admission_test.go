package arch

import (
	"go/ast"
	"go/types"
	"slices"
	"strings"
	"testing"
)

// admissionState names the fields of an activation and of the runtime that hold the state of the admission checks.
var admissionState = []string{"blocks", "crashes", "hangs", "overload", "processors"}

// decidingMethods are the prefixes of the methods of that state that say whether a handler may run.
var decidingMethods = []string{"Admit", "AwaitsClaim", "AwaitsRecord", "Confine", "Costly", "Enter", "MayMark", "Refusal", "WriteRefusal"}

// stateKeepers are the prefixes of the files that create, maintain or report that state. They may use all other methods.
var stateKeepers = []string{"activation", "containment", "lifecycle", "metrics", "processors", "runtime", "suspects", "watchdog"}

// bookkeeping lists the uses that any file may make, because they keep no handler from running.
var bookkeeping = []string{
	// Drivers report how an admitted run has gone.
	"crashes.Abandon", "crashes.End", "crashes.Extend", "crashes.Resume", "crashes.Retry",
	"hangs.Abandon", "hangs.Abandoned", "hangs.End", "hangs.Expire", "overload.Ran", "overload.StartsSlow",
	// Drivers describe a run for its later admission.
	"crashes.LostAgain", "crashes.MarksSent",
	// Operators release runs, and nodes stop.
	"crashes.Forget", "crashes.Release", "crashes.Unpark", "crashes.Enabled", "crashes.Leave",
	// Timeouts, and the way in which messages are delivered, depend on the node's load.
	"hangs.Paused", "overload.Active", "overload.MeanRun", "overload.QuickMessages", "overload.RanMessage",
}

// checkAdmission checks that only admission.decide decides whether a handler may run.
func checkAdmission(t *testing.T, p *actorsPackage) {
	t.Helper()
	p.confine(t, p.member(t, "shard", "restricted"), "admission")
	p.confine(t, p.member(t, "activation", "errReadOnly"), "admission")
	p.confine(t, p.member(t, "activation", "refuseBlocked"), "admission")

	decide := p.member(t, "admission", "decide").(*types.Func)
	for _, name := range []string{"checkReadOnly", "checkOverload", "checkCrashes", "checkBlocks", "checkHangs"} {
		check := p.member(t, "admission", name)
		for id, used := range p.info.Uses {
			if used == check && !decide.Scope().Contains(id.Pos()) {
				t.Errorf("%s: only admission.decide may call %s", p.fset.Position(id.Pos()), name)
			}
		}
	}

	fields := make(map[string]bool)
	for _, name := range admissionState {
		fields[name] = true
	}
	methods := p.foreignMethods(fields)
	for id, used := range p.info.Uses {
		field, _ := used.(*types.Var)
		if field != nil && field.IsField() && fields[id.Name] && !p.mayUseAdmissionState(id, methods[id]) {
			t.Errorf("%s: %s belongs to an admission check; ask admission.decide instead", p.fset.Position(id.Pos()), id.Name)
		}
	}
}

// mayUseAdmissionState reports whether a use such as "crashes.End" is allowed at id. The use is "" for the field itself.
func (p *actorsPackage) mayUseAdmissionState(id *ast.Ident, use string) bool {
	file := p.prefix(id.Pos())
	if file == "admission" || slices.Contains(bookkeeping, use) {
		return true
	}
	decides := slices.ContainsFunc(decidingMethods, func(prefix string) bool { return strings.Contains(use, "."+prefix) })
	return !decides && slices.Contains(stateKeepers, file)
}

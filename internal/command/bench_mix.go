package command

import (
	"fmt"
	"strconv"

	"github.com/alecthomas/kong"

	"github.com/quern-io/quern/bench"
	"github.com/quern-io/quern/internal/command/cli"
)

// mixFlags describe a mix of calls to the user's kinds.
type mixFlags struct {
	Call            []string `sep:"none" placeholder:"KIND/METHOD" help:"Call this method of one of your own kinds, instead of running a workload. Repeat the flag for a mix of calls."`
	Request         []string `sep:"none" placeholder:"JSON" help:"Request for the preceding --call. It may contain placeholders for random values. Omit it only if the method has none."`
	Weight          []int    `sep:"none" placeholder:"N" help:"How often the preceding --call is chosen, relative to the others (default 1)."`
	IdempotencyKeys bool     `help:"Give each write of --call a new idempotency key."`

	calls []bench.Call // set by parseMix
}

// parseMix gives each --request and --weight to the --call before it. With only one call, the order is free.
func (k *mixFlags) parseMix(parsed *kong.Context, workload string) error {
	if len(k.Call) > 0 && workload != "" {
		return cli.Usagef("--workload %s: cannot be combined with --call", workload)
	}
	for _, method := range k.Call {
		if err := cli.CheckName(method); err != nil {
			return cli.Usagef("--call: %w", err)
		}
		k.calls = append(k.calls, bench.Call{Method: method})
	}
	seen := make(map[string]int)
	for _, step := range parsed.Path {
		if step.Flag == nil {
			continue
		}
		name := step.Flag.Name
		ofCall := name == "request" || name == "weight"
		switch {
		case name == "call":
		case len(k.calls) == 0 && (ofCall || name == "idempotency-keys"):
			return cli.Usagef("--%s: requires --call", name)
		case ofCall && len(k.calls) > 1 && seen["call"] == 0:
			return cli.Usagef("--%s: must follow its --call", name)
		case ofCall:
			if err := k.assign(&k.calls[max(0, seen["call"]-1)], name, seen[name]); err != nil {
				return cli.Usagef("--%s: %w", name, err)
			}
		case seen[name] > 0 && (name == "workload" || len(k.calls) > 1):
			return cli.Usagef("--%s: applies to the whole run, so give it once", name)
		}
		seen[name]++
	}
	return nil
}

// assign gives the i-th value of --request or --weight to a call.
func (k *mixFlags) assign(to *bench.Call, flag string, i int) error {
	switch {
	case flag == "request" && to.Request == "":
		to.Request = k.Request[i]
	case flag == "weight" && k.Weight[i] < 1:
		return fmt.Errorf("%d must be greater than 0", k.Weight[i])
	case flag == "weight" && to.Weight == 0:
		to.Weight = k.Weight[i]
	default:
		return fmt.Errorf("given twice for %s; put each one after its own --call", to.Method)
	}
	return nil
}

// mixWords returns the flags that repeat the mix, quoted for a shell.
func (k *mixFlags) mixWords() (words []string) {
	for _, c := range k.calls {
		words = append(words, "--call", shellWord(c.Method))
		if c.Request != "" {
			words = append(words, "--request", shellWord(c.Request))
		}
		if c.Weight != 0 {
			words = append(words, "--weight", strconv.Itoa(c.Weight))
		}
	}
	if k.IdempotencyKeys {
		words = append(words, "--idempotency-keys")
	}
	return words
}

//go:build quern_vendor

package generated

// No build has this file, but "go mod vendor" follows its import. So "go generate" also works in a module
// that has a vendor directory.
import _ "github.com/quern-io/quern/cmd/quern-generate"

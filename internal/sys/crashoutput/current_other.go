//go:build !unix || go1.28

package crashoutput

import "os"

// isOtherThan cannot see the crash output here. Few programs set one, and all need their crashes contained.
func isOtherThan(*os.File) bool { return false }

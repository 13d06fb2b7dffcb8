// Package docs holds the manual of this version. Its API can change in any release.
package docs

import "embed"

// Pages are the pages of the manual, by their paths in this folder.
//
//go:embed architecture.md guide/*.md reference/*.md internals/verification.md
var Pages embed.FS

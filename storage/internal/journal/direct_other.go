//go:build !linux

package journal

import "errors"

func bypassCache(uintptr, bool) error { return errors.ErrUnsupported }

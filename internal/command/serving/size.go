package serving

import (
	"fmt"
	"math"
	"strings"

	"github.com/alecthomas/kong"
	"github.com/dustin/go-humanize"

	"github.com/quern-io/quern/internal/command/cli"
)

// byteSize is a number of bytes, which may be given with a unit, as in 512MiB or 1.5GB.
type byteSize int64

// Decode implements kong.MapperValue.
func (s *byteSize) Decode(ctx *kong.DecodeContext) error {
	text, err := cli.Argument(ctx)
	if err != nil {
		return err
	}
	if err := cli.CheckNumber(text); err != nil {
		return err
	}
	n, err := humanize.ParseBytes(text)
	if err != nil || n > math.MaxInt64 || strings.Contains(text, ",") { // ParseBytes reads 1,5GB as 15GB
		return fmt.Errorf("%q is not a size, such as 512MiB or 1.5GB", text)
	}
	*s = byteSize(n)
	return nil
}

package serving

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"unicode"

	"github.com/alecthomas/kong"

	"github.com/quern-io/quern/internal/command/cli"
)

// byteSize is a number of bytes, which may be given with a unit, as in 512MiB or 1.5GB.
type byteSize int64

// byteUnits holds the units in lower case. Those without a final b are the spellings that
// Kubernetes uses.
var byteUnits = map[string]float64{
	"": 1, "b": 1,
	"kb": 1e3, "mb": 1e6, "gb": 1e9, "tb": 1e12, "k": 1e3, "m": 1e6, "g": 1e9, "t": 1e12,
	"kib": 1 << 10, "mib": 1 << 20, "gib": 1 << 30, "tib": 1 << 40, "ki": 1 << 10, "mi": 1 << 20, "gi": 1 << 30, "ti": 1 << 40,
}

// Decode implements kong.MapperValue.
func (s *byteSize) Decode(ctx *kong.DecodeContext) error {
	text, err := cli.Argument(ctx)
	if err != nil {
		return err
	}
	digits := strings.TrimRightFunc(text, unicode.IsLetter)
	n, err := strconv.ParseFloat(strings.TrimSpace(digits), 64)
	unit, known := byteUnits[strings.ToLower(text[len(digits):])]
	n *= unit
	if err != nil || !known || n < 0 || n >= math.MaxInt64 {
		return fmt.Errorf("%q is not a size, such as 512MiB or 2GB", text)
	}
	*s = byteSize(math.Ceil(n))
	return nil
}

package cli

import (
	"fmt"
	"io"
	"reflect"
	"regexp"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/alecthomas/kong"

	"github.com/quern-io/quern/internal/text/duration"
	"github.com/quern-io/quern/internal/text/secret"
)

// Argument returns the next command-line value byte for byte. The parser's own mappers pass text
// through JSON, which alters invalid UTF-8.
func Argument(ctx *kong.DecodeContext) (string, error) {
	t, err := ctx.Scan.PopValue("string")
	if err != nil {
		return "", err
	}
	return fmt.Sprint(t.Value), nil
}

// SetText is a kong mapper that stores the next command-line value in a string.
func SetText(ctx *kong.DecodeContext, target reflect.Value) error {
	text, err := Argument(ctx)
	if err != nil {
		return err
	}
	reflect.Indirect(target).SetString(text)
	return nil
}

// SetName is like SetText, but for keys, owners and IDs, which the protocol requires to be UTF-8.
// The struct fields for such values have the tag type:"name". SetName accepts an empty key, which
// the node rejects later.
func SetName(ctx *kong.DecodeContext, target reflect.Value) error {
	if err := SetText(ctx, target); err != nil {
		return err
	}
	return CheckName(reflect.Indirect(target).String())
}

// setCursor is like SetName, but also accepts a value that looks like a flag, because a cursor may begin with a hyphen.
func setCursor(ctx *kong.DecodeContext, target reflect.Value) error {
	if !ctx.Scan.Peek().IsEOL() {
		ctx.Scan.PushTyped(ctx.Scan.Pop().Value, kong.FlagValueToken)
	}
	return SetName(ctx, target)
}

// setDuration is a kong mapper that parses the next command-line value as a duration, which may
// include days.
func setDuration(ctx *kong.DecodeContext, target reflect.Value) error {
	text, err := Argument(ctx)
	if err != nil {
		return err
	}
	d, err := duration.Parse(text)
	reflect.Indirect(target).SetInt(int64(d))
	return err
}

var (
	leadingZero    = regexp.MustCompile(`^[+-]?0_*\d`)
	thousandsPoint = regexp.MustCompile(`^[+-]?[1-9]\d{0,2}(\.\d{3})+[^\deE.]*$`)
)

// CheckNumber returns an error if a number, which may have a unit, means one thing to a parser and another to
// many of those who type it.
func CheckNumber(text string) error {
	switch {
	case leadingZero.MatchString(text):
		return fmt.Errorf("%q may be octal or decimal; omit the leading zero", text)
	case thousandsPoint.MatchString(text):
		return fmt.Errorf("%q may be a fraction, or have a point between its thousands; write a whole number without a point", text)
	default:
		return nil
	}
}

// checkedIntegers returns the options that apply [CheckNumber] to all integers.
func checkedIntegers() (options []kong.Option) {
	builtIn := kong.NewRegistry().RegisterDefaults()
	for _, zero := range []any{0, int32(0), int64(0), uint(0), uint32(0), uint64(0)} {
		of := reflect.TypeOf(zero)
		options = append(options, kong.KindMapper(of.Kind(), kong.MapperFunc(func(ctx *kong.DecodeContext, target reflect.Value) error {
			if err := CheckNumber(ctx.Scan.Peek().String()); err != nil {
				return err
			}
			return builtIn.ForType(of).Decode(ctx, target)
		})))
	}
	return options
}

// CheckName returns an error if text is not UTF-8, and so cannot be sent as a name.
func CheckName(text string) error {
	if !utf8.ValidString(text) {
		return fmt.Errorf("%q is not UTF-8", text)
	}
	return nil
}

// HelpOf returns the help text of a flag. HelpOf appends the default value, which kong does not
// show for a flag with a placeholder.
func HelpOf(v *kong.Value) string {
	if v.Flag != nil && v.Flag.PlaceHolder != "" && v.HasDefault {
		shown := *v
		shown.Help = fmt.Sprintf("%s (default %s).", strings.TrimSuffix(v.Help, "."), v.Default)
		v = &shown
	}
	return kong.DefaultHelpValueFormatter(v)
}

// Options returns the parser options that all programs share.
func Options(stdout, stderr io.Writer) []kong.Option {
	return append(checkedIntegers(),
		kong.Writers(stdout, secret.Writer(stderr)),
		kong.ConfigureHelp(kong.HelpOptions{Compact: true, NoExpandSubcommands: true}),
		kong.ValueFormatter(HelpOf),
		kong.KindMapper(reflect.String, kong.MapperFunc(SetText)),
		kong.TypeMapper(reflect.TypeFor[time.Duration](), kong.MapperFunc(setDuration)),
		kong.NamedMapper("name", kong.MapperFunc(SetName)),
		kong.NamedMapper("cursor", kong.MapperFunc(setCursor)),
	)
}

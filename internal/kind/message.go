package kind

import (
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/text/duration"
)

// Run converts the reply to its concrete type, and passes the converted reply to the given
// function. Run fails with UNKNOWN_METHOD if the reply has the wrong type.
func Run[S, Q any, A proto.Message](s S, t *Turn, q Q, reply proto.Message,
	run func(S, *Turn, Q, A) (bool, error),
) (bool, error) {
	a, ok := reply.(A)
	if !ok {
		return false, failure.New(failure.UnknownMethod, "wrong reply type %T for command %T", reply, q)
	}
	return run(s, t, q, a)
}

// Millis checks that d is within the given bounds, and converts d to milliseconds. Millis rounds
// up, so that the result is never shorter than requested.
func Millis(field string, d *durationpb.Duration, least, most time.Duration) (int64, error) {
	if d != nil && !d.IsValid() {
		return 0, failure.New(failure.InvalidField, "%s is not a valid duration", field)
	}
	v := d.AsDuration()
	if v < least || v > most {
		bound := "at least 0"
		if least > 0 {
			bound = "greater than 0"
		}
		return 0, failure.New(failure.InvalidField, "%s is %v, must be %s and at most %v", field, duration.Format(v), bound, duration.Format(most))
	}
	return int64((v + time.Millisecond - 1) / time.Millisecond), nil
}

// Duration converts milliseconds to a protobuf Duration. The argument may exceed the 292 years
// that a time.Duration can hold, because an imported state can have any expiry.
func Duration(ms int64) *durationpb.Duration {
	return &durationpb.Duration{Seconds: ms / 1000, Nanos: int32(ms%1000) * 1e6}
}

package postgres

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// refusedTLS is the driver's error text for a server that does not offer TLS.
const refusedTLS = "server refused TLS connection"

// A connectError is a failed connection, reduced to the tries that explain the failure.
type connectError struct {
	full   *pgconn.ConnectError
	causes []error
}

// Error lists the causes.
func (e *connectError) Error() string {
	texts := make([]string, len(e.causes))
	for i, cause := range e.causes {
		texts[i] = cause.Error()
	}
	return fmt.Sprintf("failed to connect to `user=%s database=%s`: %s", e.full.Config.User, e.full.Config.Database, strings.Join(texts, "; "))
}

// Unwrap returns the causes before the driver's error, so that sqlState finds the code of a cause.
func (e *connectError) Unwrap() []error { return append(slices.Clip(e.causes), e.full) }

// condense turns the driver's error for a failed connection into a connectError, and returns any other
// error unchanged. With sslmode=prefer or allow, the driver tries each address with and without TLS, and
// reports both tries. One of them usually repeats the other, or fails for a reason that does not matter.
func condense(err error) error {
	full, ok := err.(*pgconn.ConnectError) //nolint:errorlint // the text of a wrapper would be lost
	if !ok {
		return err
	}
	failures, ok := errors.AsType[interface {
		error
		Unwrap() []error
	}](full)
	if !ok {
		return err
	}
	e := &connectError{full: full}
	for _, failed := range failures.Unwrap() {
		outweighs := func(other error) bool {
			return addressOf(other) == addressOf(failed) && weight(other) > weight(failed)
		}
		repeats := func(cause error) bool { return cause.Error() == failed.Error() }
		if !slices.ContainsFunc(failures.Unwrap(), outweighs) && !slices.ContainsFunc(e.causes, repeats) {
			e.causes = append(e.causes, failed)
		}
	}
	return e
}

// addressOf returns the address with which the driver starts the error of a try.
func addressOf(failed error) string {
	address, _, _ := strings.Cut(failed.Error(), ": ")
	return address
}

// weight ranks the tries at one address by how well they explain the failure.
func weight(failed error) int {
	switch code := sqlState(failed); {
	case strings.Contains(failed.Error(), refusedTLS):
		return 0
	case code == "", code == codeBadAuthorization: // these failures can depend on the use of TLS
		return 1
	default:
		return 2
	}
}

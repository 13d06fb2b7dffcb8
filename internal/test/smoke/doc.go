// Package smoke runs everything that a user can type, with the real binary and outside the checkout.
// Its tests have the build tag smoke, and need no services but Consul and PostgreSQL.
package smoke

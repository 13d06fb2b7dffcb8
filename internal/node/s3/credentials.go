package s3

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"
)

const howToLogIn = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, name a credentials file in AWS_SHARED_CREDENTIALS_FILE, " +
	"or append ?credentials=instance to the URL to use the role of this machine or pod"

func newKey(id, secret, token string) credentials.Value {
	return credentials.Value{AccessKeyID: id, SecretAccessKey: secret, SessionToken: token, SignerType: credentials.SignatureV4}
}

// findKey returns the access key that the AWS CLI would use, or else the command that prints that key.
func findKey() (key credentials.Value, command []string, err error) {
	key = newKey(variable("AWS_ACCESS_KEY_ID"), variable("AWS_SECRET_ACCESS_KEY"), cmp.Or(variable("AWS_SESSION_TOKEN"), variable("AWS_SECURITY_TOKEN")))
	switch {
	case key.AccessKeyID != "" && key.SecretAccessKey != "":
		return key, nil, nil
	case key.AccessKeyID != "" || key.SecretAccessKey != "":
		return key, nil, errors.New("only one of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY is set")
	}
	p, err := loadProfile()
	if err != nil {
		return key, nil, err
	}
	return p.findKey()
}

// findKey tries the profile's sources of keys in the order of the AWS CLI.
func (p *profile) findKey() (key credentials.Value, command []string, err error) {
	for _, name := range []string{"role_arn", "web_identity_token_file", "sso_account_id", "sso_role_name"} {
		if p.get(name) != "" {
			return key, nil, p.errUnsupported(name)
		}
	}
	var from settings
	switch {
	case p.inCredentials.get("aws_access_key_id") != "":
		from = p.inCredentials
	case p.get("login_session") != "":
		return key, nil, p.errUnsupported("login_session")
	case p.settings[processSetting] != "":
		if command = splitWords(p.settings[processSetting]); command == nil {
			err = fmt.Errorf("%s has an unclosed quote in %s", p.description, processSetting)
		}
		return key, command, err
	default:
		from = p.inConfig
	}
	key = newKey(from.get("aws_access_key_id"), from.get("aws_secret_access_key"), cmp.Or(from.get("aws_session_token"), from.get("aws_security_token")))
	if key.AccessKeyID == "" || key.SecretAccessKey == "" {
		err = fmt.Errorf("no credentials: %s lacks aws_access_key_id or aws_secret_access_key: %s", p.description, howToLogIn)
	}
	return key, nil, err
}

func (p *profile) errUnsupported(name string) error {
	return fmt.Errorf("%s has %s, which is not supported: select another profile with %s = aws configure export-credentials --profile NAME",
		p.description, name, processSetting)
}

// configured is a credentials.Provider that calls findKey for each request, so that a replaced file
// takes effect without a restart. The client library serializes the calls.
type configured struct {
	// printed is the key from the last run of command.
	command []string
	printed credentials.Value
}

func (c *configured) RetrieveWithCredContext(cc *credentials.CredContext) (credentials.Value, error) {
	key, command, err := findKey()
	if err != nil || command == nil {
		return key, err
	}
	expires := c.printed.Expiration
	if slices.Equal(command, c.command) && (expires.IsZero() || time.Until(expires) > renewBefore) {
		return c.printed, nil
	}
	if key, err = runProcess(cmp.Or(cc.Context, context.Background()), command); err == nil {
		c.command, c.printed = command, key
	}
	return key, err
}

func (c *configured) Retrieve() (credentials.Value, error) {
	return c.RetrieveWithCredContext(&credentials.CredContext{})
}

func (*configured) IsExpired() bool { return true }

// newProvider returns the source of a location's keys. It neither sends a request nor runs a program.
func newProvider(at Location) (credentials.Provider, error) {
	switch {
	case !at.instance:
		_, _, err := findKey()
		return &configured{}, err
	case variable("AWS_WEB_IDENTITY_TOKEN_FILE") != "":
		return &credentials.IAM{Endpoint: variable("AWS_ENDPOINT_URL_STS")}, nil
	case variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") != "" || variable("AWS_CONTAINER_CREDENTIALS_FULL_URI") != "":
		return &credentials.IAM{}, nil
	case strings.EqualFold(variable("AWS_EC2_METADATA_DISABLED"), "true"):
		return nil, errors.New("credentials=instance needs the instance metadata service, but AWS_EC2_METADATA_DISABLED is set")
	default:
		return &credentials.IAM{Endpoint: strings.TrimRight(at.metadata, "/")}, nil
	}
}

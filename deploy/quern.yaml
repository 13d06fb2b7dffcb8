# Settings for "quern serve". The keys are the names of its flags; see "quern help configuration".
data: /var/lib/quern

# A node needs credentials for any address but loopback. Create them once for the whole cluster with
#   quern credentials credentials --cluster polls --host 10.0.0.1 --host 10.0.0.2 --host 10.0.0.3
# and copy credentials/node to this path on each machine, for the user quern; see "quern help access".
#credentials: /etc/quern/credentials
#listen: 0.0.0.0:7411
#http: 0.0.0.0:7412
# The public routes of your own program.
#web: 0.0.0.0:8080

# Each member of a cluster keeps a replica of all data in its data directory. It must listen
# on an address that the other members reach, or advertise one.
#consul: 127.0.0.1:8500
#cluster: polls
#advertise: 10.0.0.1:7411
# One member runs all grains, and the others stand by; see "quern help production".
#placement: leader

# Backups that can restore any time of the last two days; see "quern help backup".
# For a directory outside /var/lib/quern, add ReadWritePaths= to the service.
#backup-dir: s3://backups/polls

# Members can share a PostgreSQL server instead of keeping replicas. Backups are then only daily.
#store: postgres://quern@db.example/quern

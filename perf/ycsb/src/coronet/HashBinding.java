package coronet;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.HashMap;
import java.util.Map;
import java.util.Set;
import java.util.Vector;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Supplier;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.exceptions.JedisException;
import site.ycsb.ByteArrayByteIterator;
import site.ycsb.ByteIterator;
import site.ycsb.DB;
import site.ycsb.DBException;
import site.ycsb.Status;
import site.ycsb.workloads.CoreWorkload;

/**
 * Stores a record as the hash {@code TABLE:KEY}, with one field per YCSB field.
 *
 * <p>YCSB creates one instance per thread. The instances take turns in choosing a node from the
 * property {@code coronet.addresses}, a list of HOST:PORT with commas. No command is repeated.
 */
public final class HashBinding extends DB {
  private static final int TIMEOUT_MILLIS = 10_000;
  /** Without this bound, a silent node would cost one timeout for each remaining operation. */
  private static final int MAX_ERRORS_IN_A_ROW = 3;
  private static final int MAX_LOGGED_FAILURES = 20;
  private static final Status NOT_SENT = new Status("NOT_SENT", "The thread has given up.");
  private static final AtomicInteger INSTANCES = new AtomicInteger();
  private static final AtomicInteger FAILURES = new AtomicInteger();

  private HostAndPort address;
  private Jedis jedis;
  private int fieldCount;
  private int errorsInARow;

  @Override
  public void init() throws DBException {
    String addresses = getProperties().getProperty("coronet.addresses");
    if (addresses == null) {
      throw new DBException("coronet.addresses is missing: set it to HOST:PORT[,HOST:PORT...]");
    }
    String[] nodes = addresses.split(",");
    address = HostAndPort.from(nodes[INSTANCES.getAndIncrement() % nodes.length]);
    fieldCount = Integer.parseInt(getProperties().getProperty(
        CoreWorkload.FIELD_COUNT_PROPERTY, CoreWorkload.FIELD_COUNT_PROPERTY_DEFAULT));
    try {
      jedis = connect();
      jedis.ping();
    } catch (JedisException error) {
      logFailure("PING", error.toString());
      throw new DBException(error);
    }
  }

  @Override
  public void cleanup() {
    jedis.close();
  }

  /** Fails if a field is missing: YCSB verifies only the fields that it receives. */
  @Override
  public Status read(String table, String key, Set<String> fields, Map<String, ByteIterator> result) {
    int expected = fields == null ? fieldCount : fields.size();
    return execute(key, () -> {
      // With dataintegrity, YCSB names all fields where it otherwise passes null.
      if (expected == fieldCount) {
        jedis.hgetAll(encodeKey(table, key)).forEach(
            (field, value) -> result.put(new String(field, UTF_8), new ByteArrayByteIterator(value)));
      } else {
        byte[][] names = fields.stream().map(field -> field.getBytes(UTF_8)).toArray(byte[][]::new);
        int index = 0;
        for (byte[] value : jedis.hmget(encodeKey(table, key), names)) {
          if (value != null) {
            result.put(new String(names[index], UTF_8), new ByteArrayByteIterator(value));
          }
          index++;
        }
      }
      if (result.size() == expected) {
        return Status.OK;
      }
      logFailure(key, "the read returned " + result.size() + " fields instead of " + expected);
      return result.isEmpty() ? Status.NOT_FOUND : Status.UNEXPECTED_STATE;
    });
  }

  @Override
  public Status insert(String table, String key, Map<String, ByteIterator> values) {
    return update(table, key, values);
  }

  @Override
  public Status update(String table, String key, Map<String, ByteIterator> values) {
    Map<byte[], byte[]> fields = new HashMap<>();
    values.forEach((field, value) -> fields.put(field.getBytes(UTF_8), value.toArray()));
    return execute(key, () -> {
      jedis.hset(encodeKey(table, key), fields);
      return Status.OK;
    });
  }

  @Override
  public Status delete(String table, String key) {
    return execute(key, () -> jedis.del(encodeKey(table, key)) == 0 ? Status.NOT_FOUND : Status.OK);
  }

  /** The Redis protocol has no ordered scan, and Coronet has no sorted sets for an index. */
  @Override
  public Status scan(
      String table, String startKey, int count, Set<String> fields, Vector<HashMap<String, ByteIterator>> result) {
    return Status.NOT_IMPLEMENTED;
  }

  private Jedis connect() {
    return new Jedis(address, DefaultJedisClientConfig.builder().timeoutMillis(TIMEOUT_MILLIS).build());
  }

  private Status execute(String key, Supplier<Status> command) {
    if (errorsInARow == MAX_ERRORS_IN_A_ROW) {
      return NOT_SENT;
    }
    try {
      // After a timeout, the late reply would answer the next command.
      if (jedis.isBroken()) {
        jedis.close();
        jedis = connect();
      }
      Status status = command.get();
      errorsInARow = 0;
      return status;
    } catch (JedisException error) {
      errorsInARow++;
      logFailure(key, error.toString());
      return Status.ERROR;
    }
  }

  private void logFailure(String subject, String cause) {
    if (FAILURES.incrementAndGet() <= MAX_LOGGED_FAILURES) {
      System.err.println("coronet: " + subject + " at " + address + ": " + cause);
    }
  }

  private static byte[] encodeKey(String table, String key) {
    return (table + ":" + key).getBytes(UTF_8);
  }
}

<?php
// Laravel's counters, Redis::throttle and locks, for contend.py. Each client is a process.

require __DIR__ . '/connect.php';

[, $redisPort, $controlPort, $clients] = $argv;
while (--$clients > 0 && pcntl_fork() > 0);

// As in Laravel's kernel, a warning is an exception.
set_error_handler(fn ($level, $text) => throw new ErrorException($text), E_WARNING);

$control = stream_socket_client("tcp://127.0.0.1:$controlPort");
stream_set_timeout($control, LIFETIME_SECONDS);
// The throttle starts a new window for a request whose time is before that of the first.
fwrite($control, "add join lock\n");
while ($line = fgets($control)) {
    [$verb, $key] = explode(' ', trim($line));
    try {
        $cache ??= connect($redisPort);
        $lock = $cache->lock($key, LIFETIME_SECONDS, (string) getmypid());
        $answer = match ($verb) {
            'add' => $cache->increment($key) ?: 'nothing, but returned false',
            'join' => $cache->connection()->throttle($key)->allow(5)->every(LIFETIME_SECONDS)->block(0)
                ->then(fn () => 1, fn () => 0),
            'lock' => (int) $lock->get(),
            'unlock' => (int) $lock->release(),
        };
    } catch (RedisException | ErrorException $error) {
        [$answer, $cache] = [$error->getMessage(), null];
    }
    fwrite($control, "$answer\n");
}

<?php
// Laravel's components from Debian's packages, on phpredis with default settings.

require_once 'Illuminate/Cache/autoload.php';
require_once 'Illuminate/Redis/autoload.php';

use Illuminate\Cache\{RedisStore, Repository};
use Illuminate\Redis\RedisManager;

const LIFETIME_SECONDS = 3600;

function connect(int $port): Repository
{
    $redis = new RedisManager(null, 'phpredis', ['default' => ['host' => '127.0.0.1', 'port' => $port]]);
    return new Repository(new RedisStore($redis));
}

"""The guards of the semantic cache. The pairs in this file are model-written."""

# ruff: noqa: RUF001

import collections
import itertools
import re
import time

import pytest
import semantic_data
from terrace.semantic import guards, guards_swaps
from terrace.semantic.request import digest_of


def barred(first, second):
    return guards.signature(first) != guards.signature(second) or guards.opposed(first, second)


@pytest.mark.parametrize(
    "pair",
    [
        "Send 100 euros|Send 1000 euros",
        "Send five euros|Send nine euros",
        "Wait twenty days|Wait twenty-one days",
        "From 3 to 5|From 5 to 3",
        "Is it -5 outside?|Is it 5 outside?",
        "What is 2+3?|What is 2*3?",
        "What is 7 plus 2?|What is 7 minus 2?",
        "Take .5 mg|Take 5 mg",
        "Take 1.5 mg|Take 15 mg",
        "Pay $5|Pay €5",
        "The second president|The third president",
        "Wives of Henry VII|Wives of Henry VIII",
        "End of World War I|End of World War II",
        "Price of an A100|Price of an H100",
        "Derive x²|Derive x³",
        "等三天|等五天",
        "Why is my card working?|Why is my card not working?",
        "Why does it work?|Why doesn\u2019t it work?",
        "I can pay|I cant pay",
        "Coffee with milk|Coffee without milk",
        "Is it safe?|Is it unsafe?",
        "Is it harmful?|Is it harmless?",
        "How do I enable it?|How do I disable it?",
        "It was paid but not sent|It was sent but not paid",
        "Warum geht das?|Warum geht das nicht?",
    ],
)
def test_numbers_and_negations_bar_a_hit(pair):
    first, second = pair.split("|")
    assert barred(first, second)
    assert barred(second, first)


@pytest.mark.parametrize(
    "pair",
    [
        "I waited 2 weeks.|It has been two weeks",
        "My card hasn't arrived|I did not get my card",
        "How do I top-up?|How can I add money - quickly?",
    ],
)
def test_other_words_do_not(pair):
    assert not barred(*pair.split("|"))


def pairs(text):
    return [each.strip().split("|") for each in re.split("[\n;]", text) if each.strip()]


def decided(text, refused):
    """The pairs that get this decision in either order."""
    return [p for p in pairs(text) if refused in (barred(*p), barred(*reversed(p)))]


SWAPS = """
Convert dollars to euros|Convert euros to dollars; dollars to euros|euros to dollars
How to convert 100 USD into EUR?|How do I change 100 EUR to USD?
Flights from New York to Los Angeles|Flights from Los Angeles to New York
flights from new york to los angeles|I need a flight to new york from los angeles
Trains to Rome from Paris|Trains from Rome to Paris; to B from A|from B to A
Flights from Paris|Flights to Paris; London Paris train times|Paris London train times
Did Ann pay Bob?|Did Bob pay Ann?; did ann pay bob|has bob paid ann
Did Ann pay Bob?|Was Ann paid by Bob?; Did Ann pay Bob?|Did Bob give the money to Ann?
Did I pay Bob?|Did Bob pay me?; Did Germany beat Brazil?|Did Brazil win against Germany?
Is A bigger than B?|Is B bigger than A?
Is the sun bigger than the moon?|Is the moon larger than the sun?
How many euros is a dollar?|How many dollars is a euro?
How many euros is a dollar?|Convert euros to dollars
How many feet are in a mile?|How many miles are in a foot?
What is a mile in kilometers?|Convert kilometers to miles
Can I buy euros with dollars?|Can I exchange euros for dollars?
Translate English to French|Translate this from French into English
Move money from savings to checking|Move money from my checking account to my savings account
Does smoking cause cancer?|Can cancer lead to smoking?; Are cats mammals?|Are mammals cats?
Is every square a rectangle?|Is every rectangle a square?
Is Ann Bob's mother?|Is Bob Ann's mother?
Can I use butter instead of oil?|Can I use oil instead of butter?
Can I replace sugar with honey?|How do I replace honey with sugar?
Should I stretch before running?|Should I run before stretching?
I have euros and want dollars|I have dollars and want euros
I live in Paris and work in London|I live in London and work in Paris
3 apples and 5 pears|3 pears and 5 apples; USD/EUR rate|EUR/USD rate; json -> yaml|yaml -> json
从北京到上海|从上海到北京; 从北京到上海怎么走|到北京从上海怎么走
北京飞上海的航班|从上海去北京的航班
美元换欧元|欧元换美元; 美元换欧元|怎么把欧元兑换成美元; 美元換歐元|用歐元換美元
一美元等于多少欧元|一欧元是多少美元; 從台北到高雄|從高雄到台北; 北京到南京的高铁|南京到北京的高铁
张三给李四转账|李四转账给张三; 猫比狗大吗|狗比猫大吗; 张三打了李四|张三被李四打了
中文翻译成英文|把英文译成中文; 张三是李四的父亲吗|李四是张三的父亲吗; 猫追狗|狗追猫
東京から大阪までの電車|大阪から東京への電車; 서울에서 부산까지|부산에서 서울까지
Flüge von Berlin nach Paris|Flüge von Paris nach Berlin; de Madrid a Lima|de Lima a Madrid
"""
MOVES = """
Flights to Rome from Paris|Flights from Paris to Rome; to B from A|from A to B; A and B|B and A
Flights to Los Angeles from New York|New York to Los Angeles flights
From Paris via Bern to Rome|To Rome via Bern from Paris
What is the difference between Python and Java?|What is the difference between Java and Python?
difference between a debit card and a credit card|difference between a credit card and a debit card
Compare Python with Java|Compare Java with Python; Python vs Java|Java vs Python
Do you take Visa, Amex or Mastercard?|Do you take Mastercard, Visa or Amex?
Is a crow the same as a raven?|Is a raven the same as a crow?
I lost my card, what do I do|What do I do, I lost my card
I lost my card what do I do|What do I do I lost my card
I was charged a fee when I withdrew cash|When I withdrew cash I was charged a fee
Can I use Apple Pay in France?|In France, can I use Apple Pay?
Did Ann pay Bob?|Was Bob paid by Ann?; Ann sent money to Bob|Bob got money from Ann
How many euros is a dollar?|Convert dollars to euros
How many euros is a dollar?|How much is a dollar in euros?
Can I buy euros with dollars?|Can I exchange dollars for euros?
What is the capital of France?|What is France's capital?; Paris weather|weather Paris
Is Paris the capital of France?|Is the capital of France Paris?
How do I sort a list in Python?|In Python how do I sort a list?
从北京到上海怎么走|到上海从北京怎么走; 从北京到上海的航班|北京飞上海的航班
美元换欧元|把美元兑换成欧元
美元换欧元|美元能换多少欧元; 猫和狗的区别|狗和猫有什么区别; 张三给李四转账|张三转账给李四
我的卡丢了，怎么办|怎么办，我的卡丢了; 北京明天天气怎么样|明天北京的天气如何
张三打了李四|李四被张三打了
北京是中国的首都吗|中国的首都是北京吗; 怎么修改登录密码|登录密码如何修改
東京から大阪まで|大阪まで東京から; Flüge von Berlin nach Paris|Flüge nach Paris von Berlin
Hunde und Katzen|Katzen und Hunde; perros y gatos|gatos y perros
"""


def test_entities_in_exchanged_places_bar_a_hit():
    assert decided(SWAPS, refused=False) == []


def test_moved_phrases_and_clauses_do_not():
    assert decided(MOVES, refused=True) == []


SAME_IN_CHINESE = """
退货政策是什么|退货有哪些规定; 帮我查一下余额|请查询我的余额; 怎么参加活动|如何报名活动
登陆不了怎么办|无法登录该怎么办; 登录失败怎么办|不能登录怎么处理; 可不可以退款|能退款吗
有没有优惠|有优惠吗; 网速非常慢|网速十分慢; 无线网怎么连|如何连接WiFi; 未来的天气|以后的天气
这个特别贵|这个很贵; 不过我想退货|但是我想退货; 我想办一张卡|我想办卡; 买1个苹果|买个苹果
需要三天吗|需要3天吗; 等两天|等二天; 转账一百二十元|转账120元; 转账壹佰贰拾元|转账一百二元
没收到验证码|验证码收不到; 钱到账了没有|钱到账了吗; 是否支持退款|支不支持退款; 喜欢不喜欢|喜欢吗
两者有什么区别|它们有什么不同; 我不小心删了文件|我误删了文件; 我不知道怎么改密码|怎么改密码
忘记密码了|不记得密码了; 我的卡不见了|我的卡丢了; 万一丢了怎么办|如果丢了怎么办
二维码在哪|付款码在哪
為什麼無法登陸|為何不能登入; 請問一下這個怎麼參加|請問如何報名; 差不多多久能到|大概多久能到
不好意思，请问几点开门|请问几点开门; 利率是百分之五吗|利率是5%吗; 别人能看到吗|其他人能看到吗
第一次怎么用|第1次如何使用; 一直在加载|总是在加载; 怎么一起付款|如何合并付款; 唯一的办法|仅有的办法
"""
OTHER_IN_CHINESE = """
等十分钟|等二十分钟; 考了十分|考了九十分; 三十分|四十分; 买一张票|买两张票; 第一章|第二章
周一开门吗|周日开门吗
一张成人票两张儿童票|两张成人票一张儿童票; 等一天|等半天; 三四天|三十四天; 从一到五|从五到一
转账伍佰元|转账陆佰元; 转账伍元|转账陆元; 一万能买什么|两万能买什么; 三加五|三减五; 零下五度|五度
百万用户|千万用户; 一百零二|一百二; 下午一点开会|下午两点开会; 两個月|三個月
可以退款|不可以退款; 卡有效吗|卡无效吗; 收到了验证码|没收到验证码; 会过期吗|不过期吗
审核过了|审核不过
我同意|我不同意; 这合法吗|这非法吗; 请关机|请别关机; 已付款|未付款; 支付成功|支付失败
無法登入|可以登入
已付款但未发货|已发货但未付款; 能登录但不能付款|能付款但不能登录; 我知道密码|我不知道密码
如何开启通知|如何关闭通知; 怎么绑定银行卡|怎么解除绑定银行卡; 有线网络|无线网络
怎么登录|怎么退出登录
最高额度|最低额度; 這個管用|這個不管用; 为什么有|为什么没有
"""


def test_ordinary_chinese_paraphrases_pass():
    assert decided(SAME_IN_CHINESE, refused=True) == []


def test_another_number_or_a_negation_in_chinese_does_not():
    assert decided(OTHER_IN_CHINESE, refused=False) == []


def test_chinese_numerals_count_by_value():
    values = pairs(
        """十二|12; 二十|20; 一百零二|102; 一千零一十|1010; 两万五|25000; 三万零五百|30500
        3万5|35000; 两千|2000; 1,000|1000; 一亿二千万|120000000; 三万亿|3000000000000; 二〇二四|2024
        三点一四|3.14; 1.5万|15000
        一点五万|15000; 貳萬參仟陸佰|23600; 叁拾|30; \uff11\uff12|12; 十万|100000"""
    )
    assert [guards.signature(f"付{text}元") for text, _ in values] == [(n,) for _, n in values]


def test_other_languages():
    other = """
    Excel for Macで開ける|Excel for Macで開けない; ログインできます|ログインできません
    カードが届いた|カードが届かない; 로그인이 돼요|로그인이 안 돼요
    결제할 수 있어요|결제할 수 없어요; कार्ड काम कर रहा है|कार्ड काम नहीं कर रहा है
    البطاقة تعمل|البطاقة لا تعمل
    Kartu saya bisa dipakai|Kartu saya tidak bisa dipakai; Kartım çalışıyor|Kartım çalışmıyor
    ใช้ได้|ใช้ไม่ได้; Thẻ hoạt động|Thẻ không hoạt động; Zwei Tage warten|Drei Tage warten
    Envoyer sept euros à Paul|Envoyer cent euros à Paul; Quiero dos entradas|Quiero tres entradas
    einundzwanzig Euro|zweiundzwanzig Euro; Ждать два дня|Ждать пять дней
    duecento euro|trecento euro
    """
    same = """
    ログインできません|ログインできない; すみません、料金は|料金は
    로그인이 안 돼요|로그인을 못 해요
    안녕하세요 요금 안내|요금 안내; Zwei Tage warten|2 Tage warten
    Quiero dos entradas|Quiero 2 entradas
    """
    assert decided(other, refused=False) == decided(same, refused=True) == []


@pytest.mark.parametrize(
    "text", ["DOS commands", "Payment due Sept", "Elf on a shelf", "Cinco de Mayo", "LA rent due"]
)
def test_english_words_are_no_foreign_numbers(text):
    assert guards.signature(text) == ()


needs_data = pytest.mark.skipif(not semantic_data.FOLDER.is_dir(), reason=semantic_data.MISSING)


@needs_data
def test_english_signatures_are_those_that_entries_have_stored():
    """The digest comes from the guards of the release d893976."""
    texts = [text for text, _ in semantic_data.banking77() + semantic_data.pairs()]
    assert digest_of(list(map(guards.signature, texts))).hex()[:16] == "a03e42661d41ac6c"


def alike_questions(step=1):
    """The pairs of Banking77 with one intent that share at least half of all their words.
    They come from every `step`-th question."""
    intents = collections.defaultdict(list)
    for text, intent in semantic_data.banking77()[::step]:
        intents[intent].append((text, set(re.findall(r"\w+", text.lower()))))
    return [
        (first, second)
        for questions in intents.values()
        for (first, a), (second, b) in itertools.combinations(questions, 2)
        if 3 * len(a & b) >= len(a) + len(b)
    ]


@needs_data
def test_the_swap_rule_refuses_few_real_paraphrases():
    sample = alike_questions(step=3)
    assert len(sample) > 2000
    assert sum(itertools.starmap(guards_swaps.swapped, sample)) < 0.01 * len(sample)


@pytest.mark.parametrize(
    "unit",
    [
        "a",
        "1.",
        "not ",
        "-",
        "n'",
        "unab ",
        "x{} to ",
        "1",
        "一",
        "万",
        "不",
        "从京到{}",
        "가",
        "und",
    ],
)
@pytest.mark.timed
def test_guards_take_linear_time(unit):
    text = "好 " * (unit == "1") + "".join(map(unit.format, range(30_000)))[:30_000]
    begin = time.process_time()
    assert not barred(text, text + " ?")
    assert time.process_time() - begin < 5  # a quadratic one takes minutes

"""The demo's questions to an online shop. A language model wrote and labelled them. Many topics
have a neighbor with nearly the same words and another answer."""

from __future__ import annotations

import random

# Each answer, and the ways to ask for it.
_TOPICS = {
    "Cancel an order under Orders until it ships.": """how do I cancel my order|can I still call
        off the order I placed|I ordered by mistake and want to stop it|where is the button to
        cancel an order|is it too late to cancel my purchase|please withdraw my order""",
    "End a subscription under Plans.": """how do I cancel my subscription|I want to end my
        membership|how can I stop the monthly plan|where do I turn off the automatic renewal|is it
        too late to cancel my plan|please end my subscription""",
    "Pause a subscription for up to three months under Plans.": """how do I pause my
        subscription|can I put my membership on hold|I want a break from the monthly plan|can I skip
        a month of my plan|is there a way to suspend my subscription for a while""",
    "The tracking link is in the shipping email.": """where is my order|how do I track my
        parcel|can I see where my package is now|where do I find the tracking link|what is the
        status of my delivery|has my order shipped yet""",
    "Delivery takes two to four days.": """how long does delivery take|how many days until an order
        arrives|what is the usual shipping time|how fast do you deliver|when can I expect a parcel
        if I order now""",
    "Shipping is free from 50 euros, else 4 euros.": """how much does delivery cost|what are the
        shipping fees|do I pay for shipping|is delivery free|what do you charge to send a parcel""",
    "Returns are free.": """how much does a return cost|what are the return fees|do I pay for return
        shipping|are returns free|what do you charge to send a parcel back""",
    "Print a return label under Orders.": """how do I return an item|I want to send something
        back|where do I get a return label|what are the steps for a return|how can I give back a
        product I bought""",
    "A refund takes five days.": """how long does a refund take|when will I get my money back|how
        many days until the refund arrives|what is the usual time for a refund|how fast do you pay
        back a return""",
    "Use the link below the sign-in form.": """how do I reset my password|I forgot my password|I
        lost the password for my account|how do I get back in without my password|can you send me a
        link for a new password""",
    "Change your email address under Profile.": """how do I change my email address|I have a new
        email for my account|where do I update my email|can I use another email to sign in|how do I
        edit the address that your mails go to""",
    "Change the delivery address under Orders.": """how do I change my delivery address|I have a new
        address for my order|where do I update my shipping address|can you send my parcel to another
        place|how do I edit the address that my order goes to""",
    "Change the billing address under Payment.": """how do I change my billing address|I have a new
        address for my invoices|where do I update the address on my bill|can you put another address
        on the invoice""",
    "Download invoices under Orders.": """where do I find my invoice|how do I get a receipt|can I
        download the bill for my order|I need a copy of my invoice|can you send me proof of
        purchase""",
    "Add a card under Payment.": """how do I add a credit card|I want to save a new card in my
        account|where do I enter my card details|can I register another card|how do I put a card on
        my account""",
    "Remove a card with the bin icon under Payment.": """how do I remove a credit card|I want to
        delete a saved card from my account|where do I erase my card details|can I get rid of an old
        card|how do I take a card off my account""",
    "Ask your bank why it declined the payment.": """why was my card declined|my payment failed at
        checkout|why was my payment rejected|the checkout refuses my card|I get an error when I try
        to pay""",
    "We refund a double charge within a day.": """why was my card charged twice|I paid double for my
        order|there is a duplicate payment on my statement|you took the money for my order
        twice|why do I see the same charge again""",
    "Buy gift cards under Gifts.": """how do I buy a gift card|do you sell gift vouchers|where can I
        get a gift card for a friend|I want to give someone a voucher|can I order a gift
        certificate""",
    "Enter the code of a gift card at checkout.": """how do I use a gift card|where do I redeem my
        voucher|I got a gift card from a friend and want to spend it|can I pay with a gift
        certificate|where does the gift code go""",
    "Send us a photo, and we replace a damaged item.": """my item arrived damaged|the product was
        broken in the box|what do I do about a parcel that came crushed|I received a cracked
        item|something in my order got smashed on the way""",
    "Keep the wrong item; we send the right one.": """I received the wrong item|the product in the
        box is different from what I ordered|what do I do about a parcel with someone else's
        things|you sent me the wrong size|my order got mixed up""",
    "Delete your account under Privacy.": """how do I delete my account|I want to close my account
        for good|please erase my profile and data|where can I remove my account|how do I leave and
        have my data wiped""",
    "Create an account with Sign up.": """how do I create an account|I want to open an account with
        you|where do I sign up|how can I register as a customer|what do I need to set up a
        profile""",
}
_OPENINGS = (
    *("", "Hi, ", "Hello, ", "Quick question: ", "Good morning, ", "Sorry to bother you, but "),
    *("Hey there, ", "I need some help: ", "Dear support, ", "Just wondering, ", "Excuse me, "),
    *("I looked at your site and I am confused: ", "About your shop: ", "My mother asks: "),
)
_ENDINGS = (
    *("", " Thanks.", " Please help.", " It is urgent.", " Any advice?", " Thank you very much."),
    *(" I use the app.", " I am on the website.", " Best regards.", " Let me know."),
    *(" I am new here.", " I have been a customer for years."),
)
_QUESTION_WORDS = ("how", "can", "where", "is", "what", "has", "when", "do", "are", "why")


def shop_questions(seed: int) -> list[tuple[str, str]]:
    """Questions and their answers in random order. No two questions are the same text."""
    pairs = []
    for answer, ways in _TOPICS.items():
        for way in " ".join(ways.split()).split("|"):
            mark = "?" if way.split()[0] in _QUESTION_WORDS else "."
            texts = (f"{start}{way}{mark}{end}" for start in _OPENINGS for end in _ENDINGS)
            pairs += [(text[0].upper() + text[1:], answer) for text in texts]
    random.Random(seed).shuffle(pairs)
    return pairs
